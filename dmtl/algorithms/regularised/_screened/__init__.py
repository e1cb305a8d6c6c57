"""The screened form of the penalty methods, which withstands Byzantine ranks.

Ranks relay signed models, because no screen can check an exact sum.
"""
