"""
The credentials that wrote and moved an inode. They are recorded wherever history is kept.

Each content has *edits*: its write, followed by the restores that put it back over other content. An edit also says
since when only its credential has changed the file. The last content of anybody else is therefore found even if the
versions in between are gone.

A moved inode names the trace of its last move, whose entry names the one before. The credential that deleted or
replaced an entry is in :class:`callfs.metadata.history.items.Retained`.
"""

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from callfs.metadata.history.policy import rule_of
from callfs.metadata.system_attributes import DISCARDED, EDITS, LAST_MOVE, SUPPLANTED, with_attribute
from callfs.model import Inode, Principal

UNKNOWN = ""
CONFIGURED = "config"
_MAX_RESTORES = 16


class Actor(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, eq=False, gc=False):
    """
    The origin of a change.

    :param credential: the ID of a stored key or session, :data:`CONFIGURED` for any of the user's keys in the
        configuration, a :attr:`callfs.model.Principal.via`, or :data:`UNKNOWN`.
    :param is_application: see :class:`callfs.model.Principal`, or ``None`` if that is not recorded. It does not
        count in comparisons, because one credential is one device through any protocol.
    """

    user: str
    credential: str = UNKNOWN
    is_application: bool | None = None

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Actor) and (self.user, self.credential) == (other.user, other.credential)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash((self.user, self.credential))


class Edit(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """
    The creation of an entry, or a change of a file's content. Durations are stored because they are shorter.

    :param at: the time by the server's clock. It increases with each edit of a file.
    :param run: the time since the first of this actor's consecutive edits.
    :param age: the time since the first edit of the file, or of the files that it has succeeded in saves.
    :param is_undo: whether a limited rollback made it.
    """

    actor: Actor
    at: int
    run: int = 0
    age: int = 0
    is_undo: bool = False

    @property
    def origin(self) -> int:
        """The time of the file's first edit, which all its edits share."""
        return self.at - self.age

    @property
    def is_sole(self) -> bool:
        """Whether no other actor had edited the file."""
        return self.run == self.age


class LastMove(msgspec.Struct, frozen=True, array_like=True):
    """
    The move or restore that brought an entry to its name.

    :param trace: the name of its record in :data:`callfs.metadata.history.traces.TRACES`.
    :param is_undo: whether a limited rollback made it.
    """

    actor: Actor
    at: int
    trace: str
    is_undo: bool = False


_encode = msgspec.json.Encoder().encode
_decode_edits = msgspec.json.Decoder(tuple[Edit, ...]).decode
_decode_move = msgspec.json.Decoder(LastMove).decode


def actor_of(principal: Principal) -> Actor:
    """Return what a decision records of its principal."""
    return Actor(principal.user, principal.via or principal.key_id or CONFIGURED, principal.is_application)


def edits_of(inode: Inode) -> Sequence[Edit]:
    """Return the recorded edits of a live entry, an item or the entry of a trace, oldest first."""
    text = inode.headers.get(EDITS) if inode.headers else None
    return () if text is None else _decode_edits(text)


def last_edit(inode: Inode) -> Edit | None:
    """Return the write or restore that last made an inode's content current, if it was recorded."""
    edits = edits_of(inode)
    return edits[-1] if edits else None


def origin_of(file: Inode) -> int:
    """Return the time that identifies a file across its versions and saves."""
    edit = last_edit(file)
    return file.created_at if edit is None else edit.origin


def with_edits(inode: Inode, *edits: Edit) -> Inode:
    """Return an inode with its edits replaced."""
    return replace(inode, headers={**(inode.headers or {}), EDITS: _encode(edits).decode()})


def last_move(inode: Inode) -> LastMove | None:
    """Return an inode's last move, if it was recorded."""
    text = inode.headers.get(LAST_MOVE) if inode.headers else None
    return None if text is None else _decode_move(text)


def with_last_move(inode: Inode, move: LastMove | None) -> Inode:
    """Return an inode with its last move replaced."""
    return with_attribute(inode, LAST_MOVE, None if move is None else _encode(move).decode())


def as_created(inode: Inode, actor: Actor, ancestors: Sequence[Inode]) -> Inode:
    """Return a new file or directory with its first edit."""
    if actor.credential and rule_of(ancestors, inode.created_at).keep:
        return with_edits(inode, Edit(actor, inode.created_at))
    return inode


def next_edit(old: Inode, actor: Actor, at: int) -> Edit:
    """Return the edit that replaces a file's content."""
    if (last := last_edit(old)) is None:
        return Edit(actor, at, 0, max(1, at - old.created_at))
    elapsed = max(1, at - last.at)
    return Edit(actor, last.at + elapsed, last.run + elapsed if last.actor == actor else 0, last.age + elapsed)


def as_restored(version: Inode, written_at: int, file: Inode, actor: Actor, at: int, is_undo: bool) -> Inode:
    """Return a version as it replaces the content of its file."""
    write, *restores = edits_of(version) or (Edit(Actor(""), written_at),)
    edit = replace(next_edit(file, actor, at), is_undo=is_undo)
    if write.actor != actor and edit.is_sole:
        edit = replace(edit, run=0)
    return with_last_move(with_edits(version, write, *restores[-_MAX_RESTORES:], edit), last_move(file))


def as_saved(successor: Inode, predecessor: Inode, at: int) -> Inode:
    """Return an editor's new file as an edit of its predecessor. A file that others wrote was only moved there."""
    own, move = last_edit(successor), last_move(successor)
    if own is None or not own.is_sole or (move is not None and move.actor != own.actor):
        return successor
    edit = next_edit(predecessor, own.actor, at)
    later = max(0, own.at - edit.at)  # some saves are recognized only after further writes
    edit = Edit(own.actor, edit.at + later, edit.run + later, edit.age + later)
    return with_last_move(with_edits(successor, edit), last_move(predecessor))


def as_succeeded(predecessor: Inode, successor: Inode) -> Inode:
    """Return a file that becomes a version. It is marked if another file was moved over it, instead of an edit."""
    is_other = last_move(successor) is not None and origin_of(successor) != origin_of(predecessor)
    return with_attribute(predecessor, SUPPLANTED, "1" if is_other else None)


def as_discarded(file: Inode) -> Inode:
    """Return a file as a limited rollback moves it to the trash."""
    return with_attribute(file, DISCARDED, "1")


def is_discarded(file: Inode) -> bool:
    """Return whether a file has the mark of :func:`as_discarded`."""
    return DISCARDED in (file.headers or ())


def is_supplanted(file: Inode) -> bool:
    """Return whether a file has the mark of :func:`as_succeeded`. Undoing that move must bring back both files."""
    return SUPPLANTED in (file.headers or ())
