"""Unpacks tar archives."""

import subprocess


def unpack(archive, directory):
    """Unpack an archive as the current user. In Debian 12's Python, ``tarfile`` has no filter that does this."""
    directory.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "--no-same-owner", "--no-same-permissions", "-xf", archive, "-C", directory], check=True)
