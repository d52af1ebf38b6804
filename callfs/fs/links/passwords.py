"""Hashing of link passwords. Users choose them, so a leaked copy of the store must not reveal them."""

import hashlib
import hmac

from callfs.ids import TokenBytes

SALT_BYTES = 16
MAX_PASSWORD_LENGTH = 1000
_COST, _BLOCK, _LANES = 2**14, 8, 1
"""scrypt parameters (RFC 7914). Each guess costs 16 MiB of memory and about 50 ms."""


def new_salt(token_bytes: TokenBytes) -> bytes:
    """Return a random salt for one password."""
    return token_bytes(SALT_BYTES)


def hash_password(password: str, salt: bytes) -> str:
    """Hash a password. This is slow, so call it in a thread."""
    digest = hashlib.scrypt(password.encode(), salt=salt, n=_COST, r=_BLOCK, p=_LANES, dklen=32)
    return f"scrypt.{salt.hex()}.{digest.hex()}"


def verify_password(password: str, stored_hash: str) -> bool:
    """Return whether a password matches a stored hash. This is slow, so call it in a thread."""
    _, salt, _ = stored_hash.split(".")
    return hmac.compare_digest(hash_password(password, bytes.fromhex(salt)), stored_hash)
