"""The entry point of the ``callfs`` command and of ``python -m callfs``."""

from __future__ import annotations

import os
import sys


def main() -> None:
    """Run the command line. A container runs ``healthcheck`` every few seconds, so it first tries a shortcut."""
    if sys.platform == "win32":
        sys.exit("callfs does not run on Windows. Run it in WSL, or use the server's web UI, WebDAV or SFTP.")
    if "healthcheck" in sys.argv[1:4]:
        from callfs.quick_healthcheck import is_ready

        if is_ready():
            try:
                os.write(1, b"ready\n")
                return
            except OSError:
                pass  # the full command reports it
    from callfs import cli

    cli.main(prog_name="callfs")


if __name__ == "__main__":
    main()
