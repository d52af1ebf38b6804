"""
The CAs that outgoing TLS connections trust: the system's, as Python's ``ssl`` module finds them.

``SSL_CERT_FILE`` replaces the system's file, and ``SSL_CERT_DIR`` its directory. Left alone, requests and botocore
would trust only their own lists, and pyOpenSSL would drop both places if one variable is set. See
:mod:`callfs.runtime.tls_trust` for Twisted.
"""

import os
import re
import ssl
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

lazy from botocore.session import Session
lazy from requests.utils import DEFAULT_CA_BUNDLE_PATH

from callfs.runtime.shared_memory import shared_memory
from callfs.runtime.tls_client import HASHED_NAME

_CERTIFICATE = re.compile(rb"-----BEGIN ((?:TRUSTED )?CERTIFICATE)-----[^-]+-----END \1-----")


def locations() -> tuple[str | None, str | None]:
    """Return the file and the directory of the trusted CAs. A missing one is ``None``."""
    paths = ssl.get_default_verify_paths()
    return paths.cafile, paths.capath


def bundle_file() -> str | None:
    """
    Return one file with all trusted CAs, or ``None`` if the system has none. This call blocks.

    The file is in memory, because alerts must work on a full disk. Only this process can use its path.
    """
    file, directory = locations()
    paths = sorted(Path(directory).glob(HASHED_NAME)) if directory else []
    # The self-contained file sets both variables to the system's file, which is then as complete as without them.
    if not paths and os.environ.get("SSL_CERT_FILE") not in ("", None, os.environ.get("DEFAULT_SSL_CERT_FILE")):
        # The variable may name only a bucket's private CA, and alerts must still reach public services.
        paths.append(Path(DEFAULT_CA_BUNDLE_PATH))
    if file:
        paths.append(Path(file))
    certificates: dict[bytes, None] = {}
    for path in paths:
        with suppress(OSError):
            certificates |= dict.fromkeys(each[0] + b"\n" for each in _CERTIFICATE.finditer(path.read_bytes()))
    try:
        return _in_memory(b"".join(certificates)) if certificates else None
    except OSError:  # the memory belongs to a file system that may be full
        return file


@cache
def _in_memory(content: bytes) -> str:
    descriptor = shared_memory("trusted-cas", len(content))
    with open(descriptor, "wb", closefd=False) as file:
        file.seek(0)
        file.write(content)
    return f"/proc/self/fd/{descriptor}"


def configure_requests() -> None:
    """Make requests use the trust store in this whole process, unless its own variables name a bundle."""
    if not (os.environ.get("REQUESTS_CA_BUNDLE") or os.environ.get("CURL_CA_BUNDLE")) and (path := bundle_file()):
        os.environ["REQUESTS_CA_BUNDLE"] = path


def aws_session() -> Any:
    """Return a botocore session that uses the trust store, unless its own settings name a bundle."""
    session = Session()
    if not (session.get_config_variable("ca_bundle") or os.environ.get("REQUESTS_CA_BUNDLE")):
        session.set_config_variable("ca_bundle", bundle_file())
    return session
