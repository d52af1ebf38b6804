"""
Signing keys: the API keys that can also sign tokens.

Verifying a token takes the key itself. Like the secret of an S3 key, it is therefore derived from
``auth.key_secret`` and the key's ID, and the metadata store holds only its digest.
"""

import hmac
from collections.abc import AsyncIterator, Sequence
from typing import NamedTuple

from callfs.fs.context import FileContext
from callfs.ids import TokenBytes
from callfs.metadata.accounts import KEYS, Key
from callfs.model import Inode, Level
from callfs.permissions import Access

_ID_PREFIX = "f516"
"""Starts the ID of every signing key, so that they can be listed without reading all other keys."""


class ReachingKey(NamedTuple):
    """A signing key, and the highest level that its tokens can have on a path."""

    id: str
    key: Key
    level: Level


def new_signing_key_id(token_bytes: TokenBytes) -> str:
    """Return a random ID for a signing key."""
    return _ID_PREFIX + token_bytes(6).hex()


def derive_signing_key(master: bytes, key_id: str) -> str:
    """Return a whole signing key, given an entry of ``auth.key_secret``."""
    secret = hmac.digest(master, f"signing key {key_id}".encode(), "sha256").hex()[:40]
    return f"cfs_{key_id}_{secret}"


async def signing_keys_reaching(context: FileContext, chain: Sequence[Inode]) -> AsyncIterator[ReachingKey]:
    """Yield the valid signing keys that have access to the last inode of a chain."""
    async for stored in KEYS.read_all(context.metadata, _ID_PREFIX):
        key = stored.value
        if not key.is_signing or (principal := await context.users.resolve(key.user, stored.name)) is None:
            continue
        if level := Access.along(principal, chain).level_at(chain[-1].path):
            yield ReachingKey(stored.name, key, level)
