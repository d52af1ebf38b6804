"""Measures the branch coverage and CPU time of each test file, and selects the core files by them."""
