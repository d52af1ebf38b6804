"""Converts the tags of off-site snapshots, and supplies the order and the scope that old manifests lack."""

from collections.abc import Iterable, Mapping
from typing import Protocol

NUMBERED_APART = "numbered-apart"
"""The tag that a snapshot gets if its number counts only those of its own node or cluster. It is never stored."""


def convert_tags(tags: Mapping[str, str]) -> dict[str, str]:
    """Return the tags of a snapshot, by name, as this version would have written them."""
    converted = dict(tags)
    if "term" not in converted:  # 0.5.0 knew no takeovers, and numbered nodes and clusters separately
        converted |= {"term": "0", NUMBERED_APART: ""}
    if "diverged-sequence" in converted:  # 0.7.0 hid diverged snapshots from its predecessors in this way
        converted["sequence"] = converted.pop("diverged-sequence")
    return converted


class Scoped(Protocol):
    """The fields of :class:`callfs.offline.generation.About` that describe what a backup omits."""

    @property
    def includes_s3(self) -> bool:
        """Whether it has the content that was only in S3."""

    @property
    def undecided(self) -> tuple[str, ...] | None:
        """The parts on which the owner has yet to decide, if that is recorded."""


def undecided_parts(backup: Scoped, is_cluster: bool) -> set[str]:
    """Return the parts on which a backup's owner has yet to decide. Up to 0.7.0, both were omitted by default."""
    if backup.undecided is not None:
        return set(backup.undecided)
    parts = set() if is_cluster else {"nodes"}
    if not backup.includes_s3:
        parts.add("s3")
    return parts


class Dated(Protocol):
    """The fields of :class:`callfs.offline.generation.About` that order backups."""

    @property
    def at(self) -> int:
        """The timestamp at which the backup started."""

    @property
    def sequence(self) -> int:
        """Its number, or 0."""

    @property
    def follows_at(self) -> int:
        """The latest timestamp of the backups that existed before it."""


def creation_order(backup: Dated, others: Iterable[Dated]) -> tuple[int, bool, int]:
    """
    Return the key that sorts a node's backups by their numbers, and places those of 0.2.0, which have none.

    An unnumbered backup follows a numbered one only if it is later than both of that one's timestamps. That happens
    if the node has returned to 0.2.0 in between.
    """
    if backup.sequence:
        return backup.sequence, False, backup.at
    follows = max((each.sequence for each in others if max(each.at, each.follows_at) < backup.at), default=0)
    return follows, True, backup.at
