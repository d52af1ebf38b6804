"""Unpacks tar archives."""

import gzip
import lzma
import subprocess


def unpack(archive, directory, *options):
    """Unpack an archive as the current user. In Debian 12's Python, ``tarfile`` has no filter that does this."""
    directory.mkdir(parents=True, exist_ok=True)
    data = {".gz": gzip, ".xz": lzma}[archive.suffix].decompress(archive.read_bytes())  # xz may not be installed
    command = ["tar", "--no-same-owner", "--no-same-permissions", *options, "-xf", "-", "-C", directory]
    subprocess.run(command, input=data, check=True)
