"""Entry point for ``python -m callfs``, which is equivalent to the ``callfs`` command."""

from __future__ import annotations

from callfs.cli import main

if __name__ == "__main__":
    main(prog_name="callfs")
