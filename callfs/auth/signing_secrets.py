"""The secrets with which S3 requests and tokens are signed. Unlike other keys, they are needed in plain text."""

from collections.abc import Mapping, Sequence

from callfs.fs.accounts.s3_keys import derive_secret
from callfs.fs.accounts.signing_keys import derive_signing_key
from callfs.fs.users import MAX_CACHED
from callfs.metadata.accounts import Key, digest_of


class SigningSecrets:
    """
    The API keys of the users in the configuration, and the derived secrets of S3 keys and signing keys.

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
        return self._derive(key_id, key) if key.is_s3 else ()

    def signing_key(self, key_id: str, key: Key) -> str | None:
        """Return a whole stored key, or ``None`` if it is not a signing key or its master secret was removed."""
        return next(iter(self._derive(key_id, key)), None) if key.is_signing else None

    def _derive(self, key_id: str, key: Key) -> Sequence[str]:
        found = self._derived.get(key_id)
        if found is None:
            if len(self._derived) >= MAX_CACHED:
                self._derived.clear()
            derive = derive_signing_key if key.is_signing else derive_secret
            candidates = (derive(master, key_id) for master in self.masters)
            found = self._derived[key_id] = [each for each in candidates if digest_of(each) in key.digests]
        return found
