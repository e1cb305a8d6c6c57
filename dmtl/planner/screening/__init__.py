"""The candidates of ``--screen auto``, their budgets, and the attacks that do not test them."""
