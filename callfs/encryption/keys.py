"""Encryption keys, and the keyring that makes them usable."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from pathlib import Path

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from callfs.errors import KeysUnusable, KeyUnavailable

SECRET_BYTES = 32
MAX_KEY_NUMBER = 31
"""The highest digit that a blob ID can start with."""

Fingerprints = Mapping[int, str]
"""The fingerprint of each key, by key number."""


class Key:
    """
    One key of the key file, with the keys that are derived from it.

    :ivar message_key: the Cobblestone-256 key.
    :ivar naming_key: the HMAC key for names that would otherwise reveal a digest.
    :ivar fingerprint: a public identifier, as 32 hex digits.
    """

    def __init__(self, number: int, secret: bytes) -> None:
        self.number = number
        self.secret = secret
        self.message_key = HKDFExpand(SHA256(), 32, b"callfs message key").derive(secret)
        self.naming_key = HKDFExpand(SHA256(), 32, b"callfs naming key").derive(secret)
        self.fingerprint = HKDFExpand(SHA256(), 16, b"callfs fingerprint").derive(secret).hex()


def conflicting(one: Fingerprints, other: Fingerprints) -> int | None:
    """Return the first key number that has different fingerprints in the two mappings."""
    return next((number for number in sorted(one) if other.get(number, one[number]) != one[number]), None)


class Keyring:
    """
    The keys of a process. A loaded key is unusable until :meth:`confirm` has matched its fingerprint.

    Confirmed keys are never replaced or removed, so any thread may look them up.

    :ivar loaded: the keys in the key file, by number.
    :ivar path: the key file, or ``None`` if none is configured.
    :ivar refresh: confirms the keys that the store has recorded since the last call. Only a daemon needs it.
    """

    def __init__(self, keys: Iterable[Key] = (), path: Path | None = None) -> None:
        self.loaded = {key.number: key for key in keys}
        self.path = path
        self.refresh: Callable[[], Awaitable[object]] | None = None
        self._confirmed: dict[int, Key] = {}

    @property
    def confirmed(self) -> Mapping[int, Key]:
        """The usable keys, by number."""
        return self._confirmed

    @property
    def fingerprints(self) -> dict[int, str]:
        """The fingerprints of the loaded keys."""
        return {number: key.fingerprint for number, key in sorted(self.loaded.items())}

    def check(self, fingerprints: Fingerprints, subject: str = "the store") -> None:
        """
        Check that all the keys with these fingerprints are loaded.

        :param subject: the thing that recorded the fingerprints, for the message.
        :raises KeysUnusable: a key is missing or different.
        """
        loaded = self.fingerprints
        for number, fingerprint in sorted(fingerprints.items()):
            if loaded.get(number) == fingerprint:
                continue
            needs = f"{subject} needs the encryption key {number} (fingerprint {fingerprint})"
            if self.path is None:
                raise KeysUnusable(f"{needs}, but no key file is set; set encryption.key_file to the key file")
            found = f"has a different key {number}" if number in loaded else "does not have it"
            raise KeysUnusable(f"{needs}, but {self.path} {found}; use the saved copy of the key file")

    def confirm(self, fingerprints: Fingerprints, subject: str = "the store") -> None:
        """Make the keys with these fingerprints usable. See :meth:`check`."""
        self.check(fingerprints, subject)
        self.adopt(self.loaded[number] for number in fingerprints)

    def adopt(self, keys: Iterable[Key]) -> None:
        """Make keys usable that another process has confirmed."""
        for key in keys:
            if self._confirmed.setdefault(key.number, key).fingerprint != key.fingerprint:
                raise KeysUnusable(f"two different encryption keys have the number {key.number}")

    def key(self, number: int) -> Key:
        """Return a confirmed key, or raise :class:`KeyUnavailable`."""
        try:
            return self._confirmed[number]
        except KeyError:
            raise KeyUnavailable(
                f"the encryption key {number} is not available on this node; check encryption.key_file"
            ) from None

    async def require(self, number: int) -> Key:
        """Like :meth:`key`, but also find a key that has just been enabled."""
        if number not in self._confirmed and self.refresh is not None:
            await self.refresh()
        return self.key(number)
