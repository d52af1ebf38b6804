"""
The access key IDs and secrets of stored S3 keys.

Verifying a signature takes the secret itself. The secret is therefore derived from ``auth.key_secret`` and the
key's ID, and the metadata store holds only its digest.
"""

import hmac
import re

_PREFIX = "CFS3"
_ACCESS_KEY_ID = re.compile(_PREFIX + r"([0-9A-F]{16})")
_SECRET_LENGTH = 40


def access_key_id(key_id: str) -> str:
    """Return the name by which S3 clients refer to a stored key."""
    return _PREFIX + key_id.upper()


def stored_key_id(access_key: str) -> str | None:
    """Return the ID in an access key ID, or ``None`` if the text has another form."""
    match = _ACCESS_KEY_ID.fullmatch(access_key)
    return None if match is None else match[1].lower()


def derive_secret(master: bytes, key_id: str) -> str:
    """Return the secret access key of a stored key, given an entry of ``auth.key_secret``."""
    return hmac.digest(master, f"s3 key {key_id}".encode(), "sha256").hex()[:_SECRET_LENGTH]
