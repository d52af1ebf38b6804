name: Python
description: Install micromamba, and the locked Python that the releases carry.

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v3
    # Only the interpreter goes on the PATH, so that the other programs of its environment do not hide Debian's.
    - shell: bash
      run: |
        make bundled-python BUNDLED_PYTHON=/opt/python
        mkdir /opt/python/path
        ln -s "/opt/python/bin/python$(cat .python-version)" /opt/python/path/
        echo /opt/python/path >>"$GITHUB_PATH"
