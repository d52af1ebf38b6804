"""
Build the self-contained file for this machine's architecture, and its bill of materials.

Run this script with the tools of ``etc/dev/release-requirements.txt``.
"""

import argparse
import platform
import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import runtime
import tree  # also puts the source directory on sys.path
from archive import pack

from etc.dev import bill_of_materials

PREFIX = Path("/opt/callfs/current")
EXPECTED_BYTES = 110_000_000
"""A larger file gets a warning, because something unneeded has probably slipped in."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("suffix", nargs="?", default="", help="what upgrade tests append to the version")
    options = parser.parse_args()
    with TemporaryDirectory() as scratch:
        source, built = Path(scratch, "source"), Path(scratch, "tree")
        subprocess.run([tree.SOURCE / "debian/copy-source", source], check=True)
        package = source / "callfs/__init__.py"
        package.write_text(re.sub(r'(?m)^(__version__ = ".*)"$', rf'\g<1>{options.suffix}"', package.read_text()))
        document = tree.build(source, built, PREFIX)
        with (source / "tests/data/pictures/portrait.heic").open("rb") as photo:
            command = [built / "bin/python3", "-IB", source / "etc/dev/try_libraries.py"]
            subprocess.run(command, stdin=photo, check=True)
        # In this place, the bill of materials also marks a self-contained tree; see callfs/cli/version.py.
        bill_of_materials.write(document, built / "callfs.cdx.json")
        # Without a version in the name, the address of the latest release's file never changes.
        file = Path(scratch, f"callfs-linux-{platform.machine()}")
        pack(built, document["metadata"]["component"]["version"], runtime.OLDEST_GLIBC_MINOR, file)
        if (size := file.stat().st_size) > EXPECTED_BYTES:
            print(
                f"warning: The file has {size:,} bytes, more than the expected {EXPECTED_BYTES:,}.", file=sys.stderr
            )
        options.directory.mkdir(parents=True, exist_ok=True)
        shutil.copy(built / "callfs.cdx.json", options.directory / f"{file.name}.cdx.json")
        print(shutil.move(file, options.directory / file.name))


if __name__ == "__main__":
    main()
