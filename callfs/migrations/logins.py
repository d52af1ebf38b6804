"""Converts the CA files that saved logins and configurations name. The light wheel uses this module."""

import json
from pathlib import Path


def convert_ca_file(path: str) -> str | None:
    """
    Return the text of a CA file that 0.7.0 converted for OpenSSL, or ``None`` if OpenSSL can read the file itself.

    :raises OSError: the file cannot be read.
    """
    content = Path(path).read_bytes()
    if (encoding := json.detect_encoding(content)) == "utf-8":
        return None
    return content.decode(encoding, "ignore").encode("ascii", "ignore").decode()
