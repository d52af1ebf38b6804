"""
The token with which a new node and a cluster authenticate each other.

Its text is ``callfs1.EXPIRY.FINGERPRINT.SIGNATURE``. The new node uses the fingerprint to verify the cluster's CA
before it sends the token. Any member can verify the signature with the internal secret, so tokens are not stored.
"""

import hmac
import re
from collections.abc import Iterable
from dataclasses import dataclass, field

from cryptography import x509
from cryptography.hazmat.primitives import hashes

_PREFIX = "callfs1"
_FORMAT = re.compile(rf"{_PREFIX}\.([0-9]{{1,11}})\.([0-9a-f]{{64}})\.([0-9a-f]{{32}})")


@dataclass(frozen=True)
class JoinToken:
    """
    A join token. It admits any number of nodes until it expires.

    :param expires_at: the expiry time, in seconds since the Unix epoch.
    :param ca_fingerprint: the :func:`fingerprint` of the cluster's CA certificate.
    :param signature: an HMAC-SHA256 of the other fields, truncated to 128 bits.
    """

    expires_at: int
    ca_fingerprint: str
    signature: str = field(repr=False)

    @classmethod
    def create(cls, secret: str, expires_at: int, ca_fingerprint: str) -> JoinToken:
        """Create a token that is signed with an internal secret."""
        digest = hmac.digest(secret.encode(), f"{_PREFIX}.{expires_at}.{ca_fingerprint}".encode(), "sha256")
        return cls(expires_at, ca_fingerprint, digest[:16].hex())

    @classmethod
    def parse(cls, text: str) -> JoinToken | None:
        """Parse the text of a token, or return ``None`` if it is malformed."""
        match = _FORMAT.fullmatch(text.strip())
        return None if match is None else cls(int(match[1]), match[2], match[3])

    def reveal(self) -> str:
        """Return the text of the token, which is a secret."""
        return f"{_PREFIX}.{self.expires_at}.{self.ca_fingerprint}.{self.signature}"

    def is_signed_by(self, secrets: Iterable[str]) -> bool:
        """Return whether one of the internal secrets signed the token."""
        expected = (self.create(secret, self.expires_at, self.ca_fingerprint) for secret in secrets)
        return any(hmac.compare_digest(self.signature, each.signature) for each in expected)


def fingerprint(certificate: x509.Certificate) -> str:
    """Return the SHA-256 fingerprint of a certificate, in hexadecimal."""
    return certificate.fingerprint(hashes.SHA256()).hex()
