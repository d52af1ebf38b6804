"""The entry point of the ``callfs`` command and of ``python -m callfs``."""

import os
import sys


def main() -> None:
    """Run the command line. A container runs ``healthcheck`` every few seconds, so it first tries a shortcut."""
    if sys.platform == "win32":
        from callfs.runtime.portable.windows_os import prepare_output

        prepare_output()
    elif "healthcheck" in sys.argv[1:4]:
        from callfs.quick_healthcheck import is_ready

        if is_ready():
            try:
                os.write(1, b"ready\n")
                return
            except OSError:
                pass  # the full command reports it
    from callfs import cli

    # On Windows, click would expand wildcards and variables in the paths of a server.
    cli.main(prog_name="callfs", windows_expand_args=False)


if __name__ == "__main__":
    main()
