"""
Erase orders: the records that tell one node to delete its own uploads and thumbnails of an erased path.

A node deletes each order that it has carried out. Orders hold only digests, because an erased name may be
confidential. Exports omit them, like all records below ``job/``.

Each order has a *serial*, which exceeds that of all earlier ones. An upload notes the latest serial when it begins,
and only an order with a greater one deletes it. An order that arrives late, or that a restored database brings
back, therefore spares newer uploads whatever the clocks say.
"""

import hashlib

import msgspec

from callfs import paths
from callfs.metadata.records import RecordKind
from callfs.metadata.single_record import SingleRecord

TAG_BYTES = 16


class EraseOrder(msgspec.Struct, frozen=True):
    """
    One node's share of an erase operation.

    :param tag: the :func:`tag_of` of the erased path.
    :param user: the only user whose uploads may be deleted, or ``None`` for all users.
    :param with_thumbnails: whether the node also deletes all thumbnails whose files are gone.
    """

    serial: int
    tag: bytes
    user: str | None
    with_thumbnails: bool


ERASE_ORDERS = RecordKind("job/erase", EraseOrder)
"""The orders, named by :func:`node_prefix` and a digest of their content."""
ERASE_SERIAL = SingleRecord(RecordKind("job", int), "erase-serial", 0)
"""The latest serial. It is at least a timestamp, so that it also grows across an export, which omits it."""


class ReadCacheRecord(msgspec.Struct, frozen=True):
    """
    The evidence that a diskless node's read cache may have content. The node gets orders even while unregistered.

    :param seen_at: when the node last renewed the record.
    :param is_temporary: whether the cache is deleted with the node's pod.
    """

    seen_at: int
    is_temporary: bool


READ_CACHES = RecordKind("job/read-cache", ReadCacheRecord)
"""The records, named by the ID of their node."""


def node_prefix(instance_id: str) -> str:
    """Return the prefix of the names of a node's orders."""
    return instance_id.encode().hex() + "/"


def tag_of(path: str) -> bytes:
    """Return the digest that stands for a path."""
    return hashlib.sha256(path.encode()).digest()[:TAG_BYTES]


def tags_along(path: str) -> list[bytes]:
    """Return the tags of a path and of its ancestors, except the root, which cannot be erased."""
    return [tag_of(each) for each in (*paths.ancestors(path), path) if each != paths.ROOT]
