"""
Checks that a metadata store and a data directory belong together, before either is used.

A store that is empty, restored or from another installation must never decide which blobs in the directory are
orphans. Likewise, a directory must not be mistaken for the registered one if its disk is unmounted, wiped or
swapped.
"""

import enum
from collections.abc import Mapping

import msgspec

VERSION = 1
ENCRYPTED_VERSION = 2
"""The version of a directory that may hold encrypted blobs, which would look damaged without decryption."""


class Identity(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    The identity stored in a data directory.

    :param store_id: the ID of the metadata store that the directory belongs to, as 32 hex digits.
    :param root_id: the directory's own random ID, as 32 hex digits.
    :param version: the version of the directory layout.
    :param fingerprints: the fingerprints of the keys that its blobs may be encrypted with, by key number.
    """

    store_id: str
    root_id: str
    version: int
    fingerprints: dict[int, str] = {}

    def is_same_directory(self, other: Identity | None) -> bool:
        """Return whether another identity has the same IDs. Enabling encryption changes the other fields."""
        return other is not None and (self.store_id, self.root_id) == (other.store_id, other.root_id)

    def with_keys(self, fingerprints: Mapping[int, str]) -> Identity:
        """Return the identity with these fingerprints too, and with the version that they require."""
        if not fingerprints:
            return self
        merged = {**fingerprints, **self.fingerprints}
        return msgspec.structs.replace(self, version=ENCRYPTED_VERSION, fingerprints=merged)


class UnreadableIdentity(Exception):
    """The identity file cannot be parsed. The message is intended for the operator."""


def parse_identity(data: bytes) -> Identity:
    """
    Parse the content of an identity file.

    :raises UnreadableIdentity: the content is invalid or has a newer layout version.
    """
    try:
        identity = msgspec.json.decode(data, type=Identity)
    except msgspec.DecodeError as error:
        raise UnreadableIdentity(f"is damaged ({error}); restore it from a backup") from error
    if identity.version not in (VERSION, ENCRYPTED_VERSION):
        raise UnreadableIdentity(
            f"has layout version {identity.version}, but this program supports version {ENCRYPTED_VERSION}; "
            "upgrade CallFS"
        )
    return identity


def format_identity(identity: Identity) -> bytes:
    """Return the content of an identity file, as human-readable JSON with a trailing newline."""
    return msgspec.json.format(msgspec.json.encode(identity)) + b"\n"


class Verdict(enum.Enum):
    """The action to take for a data directory."""

    ADOPT = "adopt"
    ACCEPT = "accept"
    REFUSE = "refuse"


class Decision(msgspec.Struct, frozen=True):
    """A verdict. For a refusal, ``message`` tells the operator what is wrong and how to fix it."""

    verdict: Verdict
    message: str = ""


_RESTORE_HINT = (
    "Restore the metadata store from its backup, or point the configuration at the right one. To start over with "
    "a new store, use a different, empty directory."
)
_WRONG_DISK_HINT = (
    "Mount the disk, or correct backend.localfs_root_path. An additional node needs its own "
    "instance_discovery.instance_id. If the disk is lost and has been replaced, run 'callfs fsck --adopt-root'; "
    "it reports the files that had no other copy. To use a backup instead, run 'callfs restore'."
)


def check_identity(
    *,
    store_was_empty: bool,
    store_id: str,
    instance_id: str,
    registered: Mapping[str, str | None],
    identity: Identity | None,
    root_has_blobs: bool,
) -> Decision:
    """
    Decide whether a metadata store may use a data directory.

    :param store_was_empty: whether the store was just created or contains only the root directory.
    :param instance_id: the ID of this node.
    :param registered: the ID of each registered node's data directory, by node ID.
    :param identity: the identity stored in the directory, or ``None`` if it has none.
    :param root_has_blobs: whether the directory contains any blobs, including quarantined ones.
    """
    registered_root_id = registered.get(instance_id)
    if identity is None:
        return check_unmarked(registered_root_id, root_has_blobs)
    if identity.store_id != store_id:
        return _refuse_foreign(store_was_empty, store_id, identity)
    if registered_root_id not in (None, identity.root_id):
        return _refuse(
            f"The metadata store has the data directory {registered_root_id} registered for this node, but this "
            f"directory is {identity.root_id}. {_WRONG_DISK_HINT}"
        )
    others = [name for name, root_id in registered.items() if root_id == identity.root_id and name != instance_id]
    if others:
        return _refuse(
            f"The data directory belongs to node {others[0]}, but this node is named {instance_id}, so its files "
            "would be requested from a node that no longer exists. Set instance_discovery.instance_id to "
            f"{others[0]}."
        )
    return Decision(Verdict.ACCEPT)


def check_unmarked(registered_root_id: str | None, root_has_blobs: bool) -> Decision:
    """
    Decide whether to adopt a directory that has no identity.

    The directory is treated as new unless it contains blobs or another directory is registered for this node.

    :param registered_root_id: the ID of the data directory registered for this node, or ``None`` if there is none.
    """
    if root_has_blobs:
        return _refuse(
            "The data directory contains blobs, but its identity.json is missing, so the metadata store that "
            "they belong to is unknown. Restore identity.json from a backup, or choose an empty directory."
        )
    if registered_root_id is not None:
        return _refuse(
            f"The metadata store has the data directory {registered_root_id} registered for this node, but this "
            f"directory is new and empty. {_WRONG_DISK_HINT}"
        )
    return Decision(Verdict.ADOPT)


def _refuse_foreign(store_was_empty: bool, store_id: str, identity: Identity) -> Decision:
    which = "a new, empty metadata store" if store_was_empty else "another metadata store"
    return _refuse(
        f"The data directory belongs to the metadata store {identity.store_id}, but the configured one is "
        f"{which}, {store_id}. {_RESTORE_HINT}"
    )


def _refuse(message: str) -> Decision:
    return Decision(Verdict.REFUSE, message)
