"""Writes a tree as one executable file: ``header.sh``, followed by a compressed tar archive."""

import hashlib
import platform
import re
import subprocess
from pathlib import Path


def pack(tree: Path, version: str, oldest_glibc_minor: int, target: Path) -> None:
    """Write the header and the archive of a tree."""
    archive = subprocess.check_output(
        ["tar", "-C", tree, "-cz", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mode=go=rX", "."]
    )
    header = Path(__file__).with_name("header.sh").read_text()
    values = {
        "NAME": f"{version}-{hashlib.sha256(archive).hexdigest()[:12]}",
        "MACHINE": platform.machine(),
        "GLIBC": oldest_glibc_minor,
        "LINE": header.count("\n") + 1,
        "BYTES": len(archive),
        "MEGABYTES": subprocess.check_output(["du", "-s", "--block-size=1MB", tree], text=True).split()[0],
    }
    target.write_bytes(re.sub(r"@(\w+)@", lambda match: str(values[match[1]]), header).encode() + archive)
    target.chmod(0o755)
