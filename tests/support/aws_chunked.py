"""An encoder of ``aws-chunked`` bodies, written from Amazon's description. It shares no code with the server."""

import hashlib
import hmac
from collections.abc import Iterable, Mapping

SIGNED = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"
SIGNED_TRAILER = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"
UNSIGNED_TRAILER = "STREAMING-UNSIGNED-PAYLOAD-TRAILER"
FORMS = (SIGNED, SIGNED_TRAILER, UNSIGNED_TRAILER)


def encode(
    form: str, chunks: Iterable[bytes], trailer: Mapping[str, str], secret: str, headers: Mapping[str, str]
) -> bytes:
    """Return the body for a request whose ``headers`` have the signature and ``X-Amz-Date``."""
    authorization = headers["Authorization"]
    scope = authorization.partition("/")[2].partition(",")[0]
    previous = authorization.rpartition("=")[2]
    key = f"AWS4{secret}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")

    def sign(kind: str, *contents: bytes) -> str:
        nonlocal previous
        hashes = [hashlib.sha256(each).hexdigest() for each in contents]
        text = "\n".join([f"AWS4-HMAC-SHA256-{kind}", headers["X-Amz-Date"], scope, previous, *hashes])
        previous = hmac.digest(key, text.encode(), "sha256").hex()
        return previous

    body = b""
    for chunk in (*chunks, b""):
        signature = "" if form == UNSIGNED_TRAILER else f";chunk-signature={sign('PAYLOAD', b'', chunk)}"
        body += f"{len(chunk):x}{signature}\r\n".encode() + (chunk and chunk + b"\r\n")
    if form != SIGNED:
        fields = "".join(f"{name}:{value}\n" for name, value in trailer.items()).encode()
        body += fields.replace(b"\n", b"\r\n")
        if form == SIGNED_TRAILER:
            body += f"x-amz-trailer-signature:{sign('TRAILER', fields)}\r\n".encode()
    return body + b"\r\n"
