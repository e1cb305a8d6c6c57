"""The screened form of the penalties: ranks relay signed models in place of exact sums, which no screen can judge."""
