"""Measures the branch coverage of the tests, daemons included."""
