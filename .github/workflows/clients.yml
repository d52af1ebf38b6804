# These clients are experimental, so a release does not wait for this workflow.
name: Windows and macOS clients

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  # The server cannot run on these systems, so the checks start a stand-in for it.
  client:
    strategy:
      fail-fast: false
      matrix:
        system: [windows-2025, macos-15]
        python: ["3.14", "3.15"]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 20
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - name: Install the light wheel
        # The full wheel, from which it is derived, requires a newer Python than the light one.
        run: |
          python -m pip wheel --ignore-requires-python --no-deps --wheel-dir dist .
          python etc/dev/light_wheel.py dist/*.whl
          python -m pip install dist/*+client-*.whl fsspec
      - run: callfs --version
      - run: python tests/portable/checks.py -v
