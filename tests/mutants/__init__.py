"""
Checks that each permission check, checksum check and fsync has a test that fails without it (``make mutants``).

All mutants are compiled into one temporary copy of the repository, each behind a switch. A test first runs with all
switches off, which shows the mutants that would affect it. It *detects* one of them if it then fails with that
mutant, and passes again without it.

- ``rules``: generates the mutants from the syntax tree
- ``source``: applies ``mutants.toml``, which has hand-written mutants and exemptions, and instruments the copy
- ``probe``: the switches, which the instrumented code reads
- ``worker``: a pytest process that runs single tests on request
- ``search``: finds a test that detects each mutant
- ``hints.json``: the tests that last detected the mutants of each function. Each run rewrites it. A missing or
  stale hint only costs time.
"""
