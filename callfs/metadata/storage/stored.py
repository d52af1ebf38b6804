"""
A file's ``:stored`` attribute: its goal, its damage marks and the age of its content.

The goal is stored with the file, so nodes with different settings cannot undo each other's work.
"""

from functools import lru_cache

import msgspec

from callfs.ids import blob_created_at, is_blob_id
from callfs.metadata.system_attributes import STORED, with_attribute
from callfs.model import BlobRef, ErasurePlacement, Inode, LocalPlacement, S3Placement

COPIES = "localfs"
"""The form of content that is stored whole on the nodes' disks."""
S3 = "s3"
"""The form of content that is stored whole in the bucket."""


def coded_form(data_shards: int, parity_shards: int) -> str:
    """Return the form of erasure-coded content, such as ``4+2``."""
    return f"{data_shards}+{parity_shards}"


def shard_counts(form: str) -> tuple[int, int] | None:
    """Return the numbers of data and parity shards, or ``None`` if the form is not erasure-coded."""
    data_shards, plus, parity_shards = form.partition("+")
    return (int(data_shards), int(parity_shards)) if plus else None


def form_of(blob: BlobRef) -> str:
    """Return the form in which a blob is stored."""
    placement = blob.placement
    if isinstance(placement, ErasurePlacement):
        return coded_form(placement.data_shards, placement.parity_shards)
    return S3 if isinstance(placement, S3Placement) else COPIES


class Goal(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    How a file should be stored.

    :param survive: the number of zones that the file should be able to lose, or ``None`` if no policy sets it.
    :param form: :data:`COPIES`, :data:`S3` or a :func:`coded_form`.
    :param replica: the backend that should hold an additional whole copy (``ha.replica_backend``).
    :param is_pinned: whether a client chose the form, which policies and overwrites then leave unchanged.
    :param nodes: the node that a client chose for the first copy, or the only nodes that may hold shards.
    """

    survive: int | None = None
    form: str = COPIES
    replica: str | None = None
    is_pinned: bool = False
    nodes: tuple[str, ...] = ()


class Stored(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The value of the attribute.

    :param damaged: the IDs of the copies or shards that are missing or corrupt.
    :param written_at: when the content was written, once relocation has replaced the blob whose ID held that time.
    """

    goal: Goal = Goal()
    damaged: tuple[str, ...] = ()
    written_at: int | None = None


_decode = lru_cache(maxsize=256)(msgspec.json.Decoder(Stored).decode)


@lru_cache(maxsize=256)
def _encode(stored: Stored) -> str:
    return msgspec.json.encode(stored).decode()


def recorded(inode: Inode) -> Stored | None:
    """Return the attribute, or ``None`` if the file has none and is therefore not in the layout index."""
    text = inode.headers.get(STORED) if inode.headers else None
    return None if text is None else _decode(text)


def implied_goal(blob: BlobRef) -> Goal:
    """Return the goal of a file without the attribute, which is to stay as it is."""
    form = form_of(blob)
    others = {form_of(replica) for replica in blob.replicas} - {form}
    return Goal(form=form, replica=next(iter(others), None), is_pinned=form != COPIES)


def stored_of(inode: Inode) -> Stored:
    """Return a file's attribute, or the value that its absence implies."""
    assert inode.blob is not None
    return recorded(inode) or Stored(implied_goal(inode.blob))


def with_stored(inode: Inode, stored: Stored | None) -> Inode:
    """Return the inode with this value, or without the attribute."""
    return with_attribute(inode, STORED, None if stored is None else _encode(stored))


def is_redundant(stored: Stored, blob: BlobRef) -> bool:
    """Return whether a single node can omit the attribute, because the file is one intact copy that stays."""
    if blob.replicas or not isinstance(blob.placement, LocalPlacement | S3Placement):
        return False
    return stored == Stored(msgspec.structs.replace(implied_goal(blob), survive=stored.goal.survive))


def damaged_ids(inode: Inode) -> frozenset[str]:
    """Return the IDs of the file's copies or shards that are marked as damaged."""
    stored = recorded(inode)
    return frozenset(() if stored is None else stored.damaged)


def written_at(inode: Inode) -> int:
    """Return when a file's content was written. Clients cannot set this time, and relocation preserves it."""
    assert inode.blob is not None
    saved = stored_of(inode).written_at
    if saved is not None:
        return saved
    return blob_created_at(inode.blob.id) if is_blob_id(inode.blob.id) else inode.ctime
