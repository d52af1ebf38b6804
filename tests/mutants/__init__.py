"""
Checks that each permission check, checksum check and fsync has a test that fails without it.

- ``*.toml``: the mutants. Each is a deliberate mistake in the source, with the test that detects it.
- ``table``: loads the mutants
- ``__main__``: applies each mutant to a copy of the repository and runs its test (``make mutants``)
- ``test_table``: checks quickly that the mutants match the source and the tests
"""
