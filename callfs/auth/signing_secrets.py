"""The secrets with which S3 requests are signed. Unlike bearer tokens, they are needed in plain text."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from callfs.fs.accounts.s3_keys import derive_secret
from callfs.fs.users import MAX_CACHED
from callfs.metadata.accounts import Key, digest_of


class SigningSecrets:
    """
    The API keys of the users in the configuration, and the derived secrets of stored S3 keys.

    :ivar masters: the entries of ``auth.key_secret``. New keys use the first.
    """

    def __init__(self) -> None:
        self.replace({}, ())

    def replace(self, users: Mapping[str, Sequence[str]], masters: Sequence[bytes]) -> None:
        """Replace the API keys by user and the master secrets after a configuration reload."""
        self.masters = masters
        self._users = users
        self._derived: dict[str, Sequence[str]] = {}

    def of_user(self, user: str) -> Sequence[str]:
        """Return the API keys of a user in the configuration, or nothing for any other name."""
        return self._users.get(user, ())

    def of_key(self, key_id: str, key: Key) -> Sequence[str]:
        """Return the secret of a stored key, or nothing if it is not an S3 key or its master secret was removed."""
        found = self._derived.get(key_id)
        if found is None:
            if len(self._derived) >= MAX_CACHED:
                self._derived.clear()
            candidates = (derive_secret(master, key_id) for master in self.masters)
            found = self._derived[key_id] = [each for each in candidates if digest_of(each) in key.digests]
        return found
