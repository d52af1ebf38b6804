"""
The one decision about who can read the result of a creation, an overwrite or a move.

Commands commit its result together with the content, so a refused request changes nothing.
"""

import enum
import stat
from collections.abc import Sequence
from typing import NamedTuple

from callfs.errors import PermissionDenied
from callfs.model import FILE_MODE, Inode, Principal
from callfs.permissions import OTHERS_MAY_READ, owns
from callfs.sharing import Intent, closed, ignores_local_modes, is_private

BY_CHMOD, BY_UPLOAD, CHOSEN = "chmod", "upload", "chosen"
"""
The values of :data:`callfs.metadata.system_attributes.IGNORED_MODE`. The last is for a mode that only looks like an
ignored one, as 0604 does after ``callfs chmod o+r``.
"""


class Relation(enum.Enum):
    """How an entry relates to the one whose name it takes."""

    NAMESAKE = enum.auto()
    """It may be unrelated, and inherits only privacy."""
    UPLOAD = enum.auto()
    """It was uploaded just after the other was deleted. It is probably the same document, but gets no links."""
    SAVE = enum.auto()
    """It is the same document."""
    OVERWRITE = enum.auto()
    """It is the same file with new content."""


class Predecessor(NamedTuple):
    """
    The entry that has or had the name.

    :param passes_mode: whether its whole mode replaces one that the client has chosen.
    """

    mode: int
    owner: str
    relation: Relation
    passes_mode: bool = False


class Readers(NamedTuple):
    """The mode and owner of the result, and what passes to it from its predecessor."""

    mode: int
    owner: str
    gets_links: bool = False
    gets_versions: bool = False


def decide_readers(
    principal: Principal,
    ancestors: Sequence[Inode],
    path: str,
    intent: Intent | None,
    source: Readers,
    predecessor: Predecessor | None = None,
) -> Readers:
    """
    Return the readers of the entry that a request puts at a path.

    :param ancestors: the existing ancestors of the path.
    :param source: the mode and owner of the moved entry, or those that a new one would have by itself.
    :raises callfs.errors.PermissionDenied: private content would overwrite another user's file.
    """
    if predecessor is not None and predecessor.relation is Relation.OVERWRITE:
        return _overwritten(principal, path, predecessor, intent is Intent.PRIVATE)
    if intent is Intent.PRIVATE or (intent is Intent.LOCAL and not ignores_local_modes(ancestors)):
        source = Readers(closed(source.mode), source.owner)
    if predecessor is None:
        return source
    return _inherited(principal, source, predecessor)


def _overwritten(principal: Principal, path: str, file: Predecessor, must_close: bool) -> Readers:
    if not must_close:
        return Readers(file.mode, file.owner, gets_links=True, gets_versions=True)
    if not owns(principal, file.owner):
        raise PermissionDenied(f"{path} belongs to another user, so it can't get private content")
    return Readers(closed(file.mode), file.owner, gets_links=True, gets_versions=True)


def _inherited(principal: Principal, source: Readers, predecessor: Predecessor) -> Readers:
    is_save = predecessor.relation is Relation.SAVE
    is_same_document = is_save or (predecessor.relation is Relation.UPLOAD and not principal.takes_over)
    is_narrower = is_private(source.mode) and not (
        is_private(predecessor.mode) and source.owner in (principal.user, predecessor.owner)
    )
    mode, owner = source.mode, source.owner
    if owns(principal, source.owner) and (predecessor.passes_mode or (is_save and mode == FILE_MODE)):
        mode = predecessor.mode
    if is_private(source.mode) or is_private(predecessor.mode):
        mode = closed(mode)
    if is_private(predecessor.mode):
        passes_owner = owns(principal, predecessor.owner)  # the owner is its only reader
    elif principal.is_admin or principal.is_limited_admin:
        passes_owner = is_same_document
    else:
        # A writer must not give another user's file a new owner, who could move it out and destroy it.
        passes_owner = is_same_document and source.owner == principal.user and not principal.takes_over
    if passes_owner and not is_narrower:  # a new owner could read the private source
        owner = predecessor.owner
    # An owner can hide a file with its versions, so those of another owner stay in the trash.
    keeps_versions = owner == predecessor.owner or principal.takes_over
    return Readers(mode, owner, is_save and not is_narrower, is_same_document and keeps_versions)


def copied_mode(current: int, requested: int) -> int:
    """Return the mode that results from a client's ``chmod``, which may only be copying a local mode."""
    return requested & ~OTHERS_MAY_READ | current & OTHERS_MAY_READ


def needs_mark(mode: int) -> bool:
    """Return whether an ignored mode could pass for an ordinary one. 0640 becomes 0644, but 0604 stands out."""
    return bool(mode & stat.S_IRGRP)


def mark_after_chmod(mode: int, is_ignored: bool) -> str | None:
    """Return the mark of an entry with a new mode, given whether a closed one was asked for instead."""
    if is_private(mode):
        return None
    if is_ignored:
        return BY_CHMOD
    return None if needs_mark(mode) else CHOSEN
