"""Studies, which run all combinations of some settings and compare them in tables, figures and statistical tests."""
