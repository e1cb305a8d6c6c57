"""The screened form of the penalty methods. Ranks relay signed models, because no screen can check an exact sum."""
