"""The program behind ``make benchmarks``: it runs scripts, stores their tables, and fills the pages."""
