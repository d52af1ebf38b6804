"""
The layout of a file: how many of its pieces (copies or shards) each location holds.

The *layout index* has one record, ``layout/<goal>/<layout>/<inode ID>``, for each file with a ``:stored``
attribute. Files with the same goal and layout form a *group* and have the same tolerance. The failure of a node
therefore changes no record, and the cost of assessing all files depends only on the number of groups.

One wrapper around all decisions maintains the index in the same transaction. A single node indexes only the files
that have a replica, shards, a pin or damage.
"""

import base64
import hashlib
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import lru_cache

import msgspec

from callfs.metadata.storage.stored import COPIES, Goal, damaged_ids, form_of, recorded, shard_counts
from callfs.model import BlobPlacement, BlobRef, Inode, LocalPlacement, S3Placement, Shard

INDEX_PREFIX = "layout/"
BUCKET = "@s3"
"""The location of pieces in S3. Every other location is the ID of a node."""
ANY_ZONES = 255
"""The tolerance of content that S3 can provide alone."""
UNREADABLE = -1
"""The tolerance of content with too few pieces."""

_EMPTY = b"\xc0"


def location_of(piece: BlobRef | Shard) -> str:
    """Return the location of a copy or shard."""
    return piece.placement.instance_id if isinstance(piece.placement, LocalPlacement) else BUCKET


def placement_at(location: str) -> BlobPlacement:
    """Return the placement for a location."""
    return S3Placement() if location == BUCKET else LocalPlacement(location)


def tolerance(pieces: Mapping[str, int], needed: int, zone_of: Callable[[str], str]) -> int:
    """
    Return the number of zones that can be lost, in the worst case, while ``needed`` pieces remain.

    :param pieces: the number of usable pieces in each location.
    """
    if pieces.get(BUCKET, 0) >= needed:
        return ANY_ZONES
    by_zone: dict[str, int] = {}
    for location, count in pieces.items():
        if location != BUCKET:
            by_zone[zone_of(location)] = by_zone.get(zone_of(location), 0) + count
    remaining, lost = sum(pieces.values()), UNREADABLE
    for count in sorted(by_zone.values(), reverse=True):
        if remaining < needed:
            break
        remaining, lost = remaining - count, lost + 1
    return lost


class Layout(msgspec.Struct, frozen=True):
    """
    The pieces of a file.

    :param form: :data:`callfs.metadata.storage.stored.COPIES` for whole copies, wherever they are, or the shard
        counts.
    :param intact: the number of unmarked pieces in each location that has any.
    :param damaged: the number of pieces that are marked as damaged, likewise.
    """

    form: str
    intact: Mapping[str, int]
    damaged: Mapping[str, int] = {}

    @classmethod
    def of(cls, blob: BlobRef, damaged: Collection[str] = ()) -> Layout:
        """Return the layout of a blob. Inline content has no pieces."""
        intact: dict[str, int] = {}
        marked: dict[str, int] = {}
        for piece in blob.stored_blobs():
            counts, location = marked if piece.id in damaged else intact, location_of(piece)
            counts[location] = counts.get(location, 0) + 1
        form = form_of(blob)
        return cls(form if shard_counts(form) else COPIES, intact, marked)

    @property
    def needed(self) -> int:
        """The number of pieces that it takes to read the content."""
        return (shard_counts(self.form) or (1,))[0]

    def tolerance(self, zone_of: Callable[[str], str], without: Collection[str] = ()) -> int:
        """Return the file's tolerance if the nodes in ``without`` are already gone."""
        usable = {location: count for location, count in self.intact.items() if location not in without}
        return tolerance(usable, self.needed, zone_of)


class Group(msgspec.Struct, frozen=True):
    """
    The files with the same goal and layout.

    :param prefix: the start of their keys in the index, which the inode ID completes.
    """

    prefix: str
    goal: Goal
    layout: Layout


@lru_cache(maxsize=4096)
def node_tag(location: str) -> str:
    """Return the six characters that stand for a node in keys, whose length is limited."""
    if location == BUCKET:
        return location
    return base64.urlsafe_b64encode(hashlib.sha256(location.encode()).digest())[:6].decode()


def index_record(inode: Inode) -> tuple[str, bytes] | None:
    """Return a file's record in the index, or ``None`` if it has none."""
    stored = recorded(inode)
    if stored is None or inode.blob is None:
        return None
    layout = Layout.of(inode.blob, stored.damaged)
    pieces = sorted(
        f"{node_tag(location)}:{layout.intact.get(location, 0)}:{layout.damaged.get(location, 0)}"
        for location in {*layout.intact, *layout.damaged}
    )
    return f"{INDEX_PREFIX}{_goal_key(stored.goal)}/{','.join((layout.form, *pieces))}/{inode.id}", _EMPTY


@lru_cache(maxsize=256)
def _goal_key(goal: Goal) -> str:
    survive = "" if goal.survive is None else str(goal.survive)
    pinned = "pinned" if goal.is_pinned else ""
    return ",".join((survive, goal.form, goal.replica or "", pinned, *sorted(map(node_tag, goal.nodes))))


def parse_groups(prefixes: Iterable[str], nodes: Iterable[str]) -> list[Group]:
    """
    Decode the result of ``record_groups``.

    :param nodes: the IDs of all registered nodes. Any other node appears under its tag.
    """
    names = {node_tag(node): node for node in nodes}
    groups = []
    for prefix in prefixes:
        _, goal_key, layout_key, _ = prefix.split("/")
        survive, goal_form, replica, pinned, *pins = goal_key.split(",")
        pinned_nodes = tuple(names.get(tag, tag) for tag in pins)
        goal = Goal(int(survive) if survive else None, goal_form, replica or None, bool(pinned), pinned_nodes)
        form, *pieces = layout_key.split(",")
        intact, damaged = Counter[str](), Counter[str]()
        for tag, good, bad in (piece.split(":") for piece in pieces):
            intact[names.get(tag, tag)], damaged[names.get(tag, tag)] = int(good), int(bad)
        groups.append(Group(prefix, goal, Layout(form, dict(+intact), dict(+damaged))))
    return groups


def is_lost(inode: Inode) -> bool:
    """Return whether an inode is a file whose marks leave too little to read it."""
    if inode.blob is None:
        return False
    if not (damaged := damaged_ids(inode)) and not inode.blob.shards:
        return False
    layout = Layout.of(inode.blob, damaged)
    return sum(layout.intact.values()) < layout.needed
