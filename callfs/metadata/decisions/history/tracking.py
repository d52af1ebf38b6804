"""
The effects by which the history follows a move, a change of privacy and an editor's save.

Their number does not depend on the size of a tree or of its history. See :mod:`callfs.metadata.history.lineage`.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from callfs import paths
from callfs.metadata import user_attributes
from callfs.metadata.buckets.publishing import has_public_acl
from callfs.metadata.buckets.versioning import versioning_of
from callfs.metadata.commands import Move, Restore
from callfs.metadata.decisions.effects import ChangeInode, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.retention import retained_at
from callfs.metadata.history.authors import Actor, LastMove, as_saved, as_succeeded, with_last_move
from callfs.metadata.history.items import BY_PATH, Kind, index_name, version_of
from callfs.metadata.history.lineage import (
    ARRIVALS,
    FATES,
    NO_LINEAGE,
    SAVE_SECONDS,
    Backup,
    Fate,
    Lineage,
    Stay,
    arrival_name,
    document_id,
    has_only_stays,
    known_paths,
    lineage_of,
    newest_paths,
    stay_of,
    with_lineage,
)
from callfs.metadata.history.periods import with_inherited_gaps
from callfs.metadata.history.policy import SECOND, rule_of
from callfs.metadata.history.series import membership_of
from callfs.metadata.history.traces import TRACES, Cause, add_trace
from callfs.metadata.records import truncated
from callfs.model import Inode
from callfs.permissions import OTHERS_MAY_READ, PRIVATE_FILE_MODE

_MAX_CHECKED_PATHS = 3
"""The number of the oldest and of the newest paths that one move checks for history. The others are kept."""


def trace_departure(facts: Facts, at: int, actor: Actor, chain: Sequence[Inode]) -> Sequence[Effect]:
    """Return the effects that record that the last inode of a chain is moved away."""
    if not (keep := max(rule_of(chain, at).keep, rule_of(chain[:-1], at).keep)):
        return ()
    retained = retained_at(chain, Kind.DELETED, at, actor, at + keep * SECOND)
    keeps_acl = len(chain) > 2 and has_public_acl(chain)
    return add_trace(Cause.MOVED, at, with_inherited_gaps(chain[-1], chain[:-1]), retained, keeps_acl=keeps_acl)


def as_moved(inode: Inode, actor: Actor, at: int, path: str, left_at: int, is_undo: bool) -> Inode:
    """Return an inode that names the trace of its departure from a path."""
    if not actor.credential:
        return inode
    return with_last_move(inode, LastMove(actor, at, index_name(path, version_of(inode.id, left_at)), is_undo))


def track_move(
    facts: Facts, command: Move | Restore, chain: Sequence[Inode], destination: str, ancestors: Sequence[Inode]
) -> tuple[Lineage, Sequence[Effect]]:
    """
    Return the lineage that the last inode of a chain has after a move, and the effects that index it.

    :param ancestors: the existing ancestors of the destination, root first.
    """
    inode, old, at = chain[-1], lineage_of(chain[-1]), command.at
    former = _with_history(facts, known_paths(chain, inode.path), inode)
    is_untracked = not (command.records_arrival or former) and old is NO_LINEAGE
    if is_untracked and not rule_of(chain, at).keep and not rule_of(ancestors, at).keep:
        return old, ()
    new = Lineage(Stay(at, at), stay_of(inode), former, old.document_id)
    return new, _arrivals(at, inode, destination, former)


def _with_history(facts: Facts, candidates: Sequence[str], inode: Inode) -> tuple[str, ...]:
    def is_needed(path: str) -> bool:
        # The predecessors of a directory are indexed at its path, like the versions of a file.
        has_predecessors = membership_of(inode) is not None and has_history(facts, path, False)
        return has_predecessors or has_history(facts, path, inode.is_directory)

    checked = {*candidates[:_MAX_CHECKED_PATHS], *candidates[-_MAX_CHECKED_PATHS:]}
    return newest_paths(each for each in candidates if each not in checked or is_needed(each))


def has_history(facts: Facts, path: str, is_directory: bool) -> bool:
    """Return whether the history has anything from a file's path, or from below a directory's."""
    if not is_directory:
        return bool(BY_PATH.scan(facts, index_name(path), 1))
    prefix = truncated(paths.subtree_start(path))
    return any(kind.scan(facts, prefix, 1) for kind in (BY_PATH, TRACES, ARRIVALS))


def _arrivals(at: int, inode: Inode, destination: str, former: Sequence[str]) -> list[Effect]:
    directory = paths.parent(destination)
    outside = [each for each in former if not paths.is_within(each, directory)]
    # Files share the record of their directory, so that moving many of them does not slow listings down.
    sources = {each if inode.is_directory or paths.depth(each) == 1 else paths.parent(each) for each in outside}
    return [
        effect for each in sorted(sources) for effect in ARRIVALS.put(arrival_name(directory, each), (each, at))
    ]


def track_privacy(facts: Facts, old: Inode, new: Inode, ancestors: Sequence[Inode]) -> Sequence[Effect]:
    """Return the effects that remember whether an inode with history is closed."""
    if not (old.mode ^ new.mode) & OTHERS_MAY_READ:
        return ()
    return record_privacy(facts, new, ancestors)


def record_privacy(facts: Facts, new: Inode, ancestors: Sequence[Inode]) -> Sequence[Effect]:
    """Like :func:`track_privacy`, whether or not the mode has changed."""
    has_history = (
        (versioning_of(ancestors) is not None and not new.is_directory)
        or FATES.get(facts, document_id(new)) is not None
        or _with_history(facts, known_paths((*ancestors, new), new.path), new)
    )
    return record_fate(document_id(new), new, ancestors) if has_history else ()


def record_fate(document: str, newest: Inode, ancestors: Sequence[Inode]) -> Sequence[Effect]:
    """Return the effects that record the newest inode of a document or directory."""
    private_to = None if newest.mode & OTHERS_MAY_READ else newest.owner
    return FATES.put(
        document, Fate(newest.id, private_to, newest_paths(known_paths((*ancestors, newest), newest.path)))
    )


def track_save(
    facts: Facts, at: int, predecessor: Inode, successor: Inode, ancestors: Sequence[Inode]
) -> tuple[Inode, Sequence[Effect]]:
    """
    Apply :func:`join_document` for a command that names the predecessor.

    :param predecessor: the file that is being replaced, or that was renamed within the directory to make way.
    """
    is_replaced, own = predecessor.path == successor.path, lineage_of(successor)
    # A file that has had a life of its own keeps it, and only replaces the other.
    is_new = not own.paths and own.document_id is None and at < successor.created_at + SAVE_SECONDS * SECOND
    if not is_new or predecessor.parent_id != successor.parent_id:
        return successor, ()
    successor, effects = join_document(facts, at, predecessor, successor, ancestors, was_renamed=not is_replaced)
    if effects and not is_replaced:
        effects.append(keep_as_backup(predecessor, successor, at))
    return successor, effects


def join_document(
    facts: Facts, at: int, predecessor: Inode, successor: Inode, ancestors: Sequence[Inode], was_renamed: bool
) -> tuple[Inode, list[Effect]]:
    """
    Return a file as the newest of another's document, with the other's tags unless it has its own.

    The file's own versions join too, because they belong to whichever document their file is in.

    :param was_renamed: whether the predecessor was renamed to make way.
    :return: the file, and no effects if there is no history to follow it.
    """
    if not user_attributes.tags_in(successor.headers):
        tags = user_attributes.to_headers(user_attributes.tags_in(predecessor.headers), {})
        successor = replace(successor, headers={**(successor.headers or {}), **tags} or None)
    old, document = lineage_of(predecessor), document_id(predecessor)
    is_untracked = has_only_stays(predecessor) and not rule_of(ancestors, at).keep
    if is_untracked and not has_history(facts, successor.path, False):
        return successor, []
    stay = old.earlier_stay if was_renamed and old.earlier_stay else stay_of(predecessor)
    # The paths of drafts come first, so that they never displace those of the document.
    former = newest_paths(each for each in (*lineage_of(successor).paths, *old.paths) if each != successor.path)
    drafts = _fate_of_drafts(successor, ancestors) if document_id(successor) != document else ()
    successor = with_lineage(successor, Lineage(Stay(at, stay.document_since), None, former, document))
    successor = as_saved(successor, predecessor, at)
    return successor, [*drafts, *record_fate(document, successor, ancestors)]


def _fate_of_drafts(file: Inode, ancestors: Sequence[Inode]) -> Sequence[Effect]:
    """Return the effects that keep a file's own versions private once it can no longer lead to their document."""
    own = lineage_of(file)
    if not own.paths and own.document_id is None and file.ctime <= stay_of(file).since:
        return ()
    return record_fate(document_id(file), replace(file, mode=PRIVATE_FILE_MODE), ancestors)


def as_backup(predecessor: Inode, successor: Inode, at: int) -> Inode:
    """Return a renamed file as a document of its own, which becomes a version of its successor if it is deleted."""
    backup = Backup(paths.name(successor.path), at, document_id(predecessor), predecessor.content_id)
    separate = replace(lineage_of(predecessor), document_id=f"{predecessor.id}.{at:x}", backup=backup)
    return with_lineage(as_succeeded(predecessor, successor), replace(separate, set_aside_from=None))


def keep_as_backup(predecessor: Inode, successor: Inode, at: int) -> Effect:
    """Return the effect that stores the result of :func:`as_backup`."""
    return ChangeInode(replace(as_backup(predecessor, successor, at), generation=predecessor.generation + 1))
