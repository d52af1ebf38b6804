"""
Creation and verification of link tokens.

A token has two base64url parts joined by a dot: 16 random bytes, and an HMAC-SHA256 over those bytes, the inode ID
and the expiry. For a link with custom terms, the signed message has one extra character. The token is therefore
invalid if the link loses its terms.

The random part is an HMAC of a salt, so that the creator can get the token again. The store holds only the salt and
the hash of the random part. Without the secret, a copy of the store yields no valid tokens, and no token can be
created for an existing row either.
"""

import hashlib
import hmac
from base64 import b64decode, urlsafe_b64encode
from collections.abc import Sequence

from callfs.errors import LinkNotFound
from callfs.model import Link

RANDOM_BYTES = 16
SALT_BYTES = 16

_SIGNATURE_BYTES = hashlib.sha256().digest_size
NOT_FOUND = "there is no such link; it may have been revoked, so ask the sender for a new one"
_UNLOCK_DOMAIN = b"the password of a link\0"
_RANDOM_DOMAIN = b"the random part of a link\0"


class LinkTokens:
    """
    A signer and verifier of link tokens.

    :param secrets: the secrets. The first signs new tokens, and all are accepted for verification.
    """

    def __init__(self, secrets: Sequence[bytes]) -> None:
        self._secrets = _validate_secrets(secrets)

    def replace_secrets(self, secrets: Sequence[bytes]) -> None:
        """Replace the secrets. Tokens signed with a secret that is no longer listed become unknown."""
        self._secrets = _validate_secrets(secrets)

    def derived_key(self, purpose: bytes) -> bytes:
        """Return a key of 32 bytes for another purpose. It changes with the first secret."""
        return hmac.digest(self._secrets[0], b"a key for " + purpose, "sha256")

    def new_random(self, salt: bytes) -> bytes:
        """Return the random part of a new token."""
        return _random(self._secrets[0], salt)

    def recall(self, link: Link) -> str | None:
        """Return the token that a link was issued with, or ``None`` if it has no salt or its secret is gone."""
        if link.terms.salt is None:
            return None
        for secret in self._secrets:
            random = _random(secret, link.terms.salt)
            if token_hash(random) == link.token_hash:
                return _token(secret, random, link)
        return None

    def token(self, random: bytes, link: Link) -> str:
        """Return the token of a link."""
        return _token(self._secrets[0], random, link)

    def is_authentic(self, random: bytes, signature: bytes, link: Link) -> bool:
        """
        Return whether any secret produced the signature. All secrets are tried, with constant-time comparisons.
        """
        matches = [hmac.compare_digest(_signature(secret, random, link), signature) for secret in self._secrets]
        return any(matches)

    def unlock_token(self, random: bytes, link: Link) -> str:
        """Return the token that a browser stores after submitting a link's password. It expires with the link."""
        # The link's holder knows the rest, so the password's salted hash must protect it if the secret is known.
        message = _UNLOCK_DOMAIN + random + link.token_hash + (link.terms.password or "").encode()
        return _encode(hmac.digest(self._secrets[0], message, "sha256"))

    def is_unlocked(self, random: bytes, link: Link, presented: str) -> bool:
        """Return whether the presented unlock token is valid for the link."""
        return hmac.compare_digest(self.unlock_token(random, link).encode(), presented.encode())


def parse_token(token: str) -> tuple[bytes, bytes]:
    """
    Parse a token.

    :return: the random part and the signature.
    :raises callfs.errors.LinkNotFound: the token is malformed. Only the canonical, unpadded encoding is accepted.
    """
    random, _, signature = token.partition(".")
    return _decode(random, RANDOM_BYTES), _decode(signature, _SIGNATURE_BYTES)


def token_hash(random: bytes) -> bytes:
    """Return the hash under which the store records a token."""
    return hashlib.sha256(random).digest()


def _validate_secrets(secrets: Sequence[bytes]) -> tuple[bytes, ...]:
    if not secrets or not all(secrets):
        raise ValueError("links need at least one secret, and none may be empty")
    return tuple(secrets)


def _random(secret: bytes, salt: bytes) -> bytes:
    return hmac.digest(secret, _RANDOM_DOMAIN + salt, "sha256")[:RANDOM_BYTES]


def _token(secret: bytes, random: bytes, link: Link) -> str:
    return f"{_encode(random)}.{_encode(_signature(secret, random, link))}"


def _signature(secret: bytes, random: bytes, link: Link) -> bytes:
    """Sign a link. Each field has a fixed length or a distinct character set, so no two links share a message."""
    inode_id = link.terms.issued_for or link.inode_id
    message = random + inode_id.encode("ascii") + b"." + str(link.expires_at).encode("ascii")
    return hmac.digest(secret, message if link.terms.is_plain else message + b"+", "sha256")


def _encode(data: bytes) -> str:
    return urlsafe_b64encode(data, padded=False).decode("ascii")


def _decode(text: str, size: int) -> bytes:
    """Decode base64url strictly. Each value has only one valid spelling."""
    try:
        data = b64decode(text, b"-_", padded=False, ignorechars=b"", canonical=True)
    except ValueError:
        raise LinkNotFound(NOT_FOUND) from None
    if len(data) != size:
        raise LinkNotFound(NOT_FOUND)
    return data
