"""The root's ``:encryption`` attribute: the keys that the store has used, and the one for new content."""

from functools import lru_cache

import msgspec

from callfs.metadata.system_attributes import ENCRYPTION, with_attribute
from callfs.model import ErasurePlacement, Inode, Placement, S3Placement


class Encryption(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The value of the attribute.

    :param fingerprints: the fingerprint of every key that has been active. An entry never changes or disappears.
    :param active: the number of the key for new content, or 0 if encryption is disabled.
    :param except_disks: whether only the bucket and backups are encrypted.
    """

    fingerprints: dict[int, str] = {}
    active: int = 0
    except_disks: bool = False

    @property
    def on_disks(self) -> int:
        """The key number for new content on the nodes' disks and in the metadata store."""
        return 0 if self.except_disks else self.active

    def key_for(self, placement: Placement) -> int:
        """Return the key number for a new blob. No blob is stored under the ID of an erasure coding."""
        if isinstance(placement, ErasurePlacement):
            return 0
        return self.active if isinstance(placement, S3Placement) else self.on_disks


NO_ENCRYPTION = Encryption()

_decode = lru_cache(maxsize=4)(msgspec.json.Decoder(Encryption).decode)


def encryption_of(root: Inode) -> Encryption:
    """Return the attribute, which is :data:`NO_ENCRYPTION` if encryption has never been enabled."""
    text = root.headers.get(ENCRYPTION) if root.headers else None
    return NO_ENCRYPTION if text is None else _decode(text)


def with_encryption(root: Inode, encryption: Encryption) -> Inode:
    """Return the root with this value."""
    return with_attribute(root, ENCRYPTION, msgspec.json.encode(encryption).decode())
