"""
Give a minimal Debian the locked Python, so that a test can run a build in it.

Run this script with the tools of ``etc/dev/release-requirements.txt``.
"""

import argparse
from pathlib import Path
from tempfile import TemporaryDirectory

import runtime

PREFIX = Path("/opt/python")
"""In ``/usr/local``, the runtime's libraries and programs would hide those of Debian."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("root", type=Path, help="the root directory of the system")
    parser.add_argument("machine", choices=runtime.PLATFORMS)
    options = parser.parse_args()
    root = options.root.absolute()
    with TemporaryDirectory() as downloads:
        runtime.install(root / PREFIX.relative_to("/"), PREFIX, options.machine, Path(downloads))
    for name in ("python3", f"python{runtime.PYTHON}"):
        (root / "usr/local/bin" / name).symlink_to(PREFIX / "bin" / name)


if __name__ == "__main__":
    main()
