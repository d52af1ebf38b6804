"""The signing key of Signature Version 4, which is derived from a secret, a date and a region."""

from __future__ import annotations

import hmac
from functools import lru_cache

import msgspec


class Scope(msgspec.Struct, frozen=True):
    """
    The part of a signature that selects the signing key.

    :param text: such as ``20260131/us-east-1/s3/aws4_request``.
    :param time: the request's time, such as ``20260131T081500Z``.
    """

    text: str
    time: str

    def string_to_sign(self, algorithm: str, rest: str) -> bytes:
        """Return the text that the signature of a request, chunk or trailer covers."""
        return f"{algorithm}\n{self.time}\n{self.text}\n{rest}".encode()

    def sign(self, secret: str, text: bytes) -> str:
        """Return a signature."""
        signer = _signer(secret, self.text).copy()
        signer.update(text)
        return signer.hexdigest()


@lru_cache(4096)
def _signer(secret: str, scope: str) -> hmac.HMAC:
    """Return an HMAC with the signing key. Copying it is cheaper than creating one, and keeps the GIL."""
    key = f"AWS4{secret}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")
    return hmac.new(key, digestmod="sha256")
