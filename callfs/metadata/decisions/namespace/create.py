"""
Decisions for ``CreateFile``, ``PutFile`` and ``CreateDirectory``.

All three check in the same order: the ancestors and the type of an existing entry, existence, permissions, and
preconditions. Errors that only a concurrent change can cause come last (the content has moved, or the blob is
condemned).
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from callfs.errors import Conflict, ContentMoved, FileAlreadyExists, NotAFile
from callfs.metadata import system_attributes
from callfs.metadata.buckets.objects import is_implicit
from callfs.metadata.buckets.versioning import lock_in, outlives_replacement
from callfs.metadata.commands import CreateDirectory, CreateFile, PutFile, Written
from callfs.metadata.decisions.effects import AddInode, ChangeInode, Decision, Effect, ReplaceBlob, Retention
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.protection import check_may_regulate
from callfs.metadata.decisions.history.retention import retain_content
from callfs.metadata.decisions.history.tracking import track_privacy
from callfs.metadata.decisions.history.versions import with_new_version
from callfs.metadata.decisions.namespace.readers import Predecessor, Readers, Relation, decide_readers
from callfs.metadata.decisions.namespace.saves import Arrival, fill_vacancy
from callfs.metadata.decisions.namespace.succession import Succession, succeed, succeed_renamed
from callfs.metadata.decisions.placement.goals import with_written_goal
from callfs.metadata.decisions.placement.index import reindex
from callfs.metadata.decisions.placement.relocate import replication_effects
from callfs.metadata.decisions.tree import changes
from callfs.metadata.decisions.tree.foreign_entries import ForeignEntries
from callfs.metadata.decisions.tree.lookup import (
    PathLookup,
    already_exists_error,
    check_may_create,
    check_may_write,
    check_parents,
    new_directory,
    new_parents,
    resolve_path,
)
from callfs.metadata.decisions.tree.preconditions import check_inside, check_preconditions
from callfs.metadata.decisions.tree.properties import with_new_headers
from callfs.metadata.decisions.tree.publishing import with_public_acl
from callfs.metadata.decisions.tree.quotas import admit_write
from callfs.metadata.decisions.tree.write_locks import check_locks
from callfs.metadata.feed import ChangeKind
from callfs.metadata.history.policy import rule_of
from callfs.model import FILE_MODE, INLINE, BlobRef, Inode, InodeType, Level, Principal
from callfs.sharing import Intent, is_private


def create_file(command: CreateFile, facts: Facts) -> Decision:
    """Decide :class:`callfs.metadata.commands.CreateFile`."""
    lookup = _resolve_file(command, facts)
    if lookup.inode is not None:
        raise already_exists_error(lookup.inode)
    return _new_file(command, lookup, facts)


def put_file(command: PutFile, facts: Facts) -> Decision:
    """Decide :class:`callfs.metadata.commands.PutFile`."""
    lookup = _resolve_file(command, facts)
    if lookup.inode is None:
        return _new_file(command, lookup, facts)
    if lookup.inode.is_directory or lookup.inode.blob is None:
        raise NotAFile(f"{command.path} is a directory")
    check_may_write(lookup.access)
    check_preconditions(lookup.inode, command.preconditions)
    check_locks(facts, lookup.chain, command.path, command.at, command.principal, command.preconditions)
    may_move = command.goal is not None and not command.is_guess and command.blob.placement != INLINE
    if not may_move and lookup.inode.blob.placement not in (INLINE, command.blob.placement):
        raise ContentMoved(f"the content of {command.path} was relocated during the write; try again")
    _check_not_condemned(command.blob, facts)
    if command.readers is not None:
        return _replace_with_intent(command, lookup.inode, lookup.inode.blob, lookup, facts)
    return _replace_content(command, lookup.inode, lookup.inode.blob, lookup, facts)


def mode_after_overwrite(principal: Principal, chain: Sequence[Inode], intent: Intent | None) -> int:
    """Return the mode that the file at the end of a chain has after a write, or refuse the write."""
    file = chain[-1]
    predecessor = Predecessor(file.mode, file.owner, Relation.OVERWRITE)
    return decide_readers(
        principal, chain[:-1], file.path, intent, Readers(FILE_MODE, principal.user), predecessor
    ).mode


def _replace_with_intent(
    command: PutFile, old: Inode, old_blob: BlobRef, lookup: PathLookup, facts: Facts
) -> Decision:
    """Replace a file's content. If the intent makes the file private, that is a change of its own in the feed."""
    mode = mode_after_overwrite(command.principal, lookup.chain, command.readers)
    if mode == old.mode:
        return _replace_content(command, old, old_blob, lookup, facts)
    private, ancestors = msgspec.structs.replace(old, mode=mode), lookup.ancestors
    before, after = (old, ancestors), (private, ancestors)
    closing = changes.record(facts, ChangeKind.ATTRIBUTES, command.at, command.principal.user, before, after)
    written = _replace_content(command, private, old_blob, lookup, facts)
    effects = (*closing, *track_privacy(facts, old, private, ancestors), *written.effects)
    return Decision(Written(written.result.inode, created=False, was_closed=True), effects)


def _resolve_file(command: CreateFile | PutFile, facts: Facts) -> PathLookup:
    lookup = resolve_path(facts, command.path, command.principal)
    check_inside(lookup.ancestors, command.path, command.preconditions)
    check_parents(lookup)
    return lookup


def create_directory(command: CreateDirectory, facts: Facts) -> Decision:
    """Decide :class:`callfs.metadata.commands.CreateDirectory`."""
    lookup = resolve_path(facts, command.path, command.principal)
    check_inside(lookup.chain, command.path, command.preconditions)
    check_parents(lookup)
    if lookup.inode is not None:
        if not lookup.inode.is_directory:
            raise already_exists_error(lookup.inode)
        check_preconditions(lookup.inode, command.preconditions)
        if command.readers is Intent.PRIVATE and not is_private(lookup.inode.mode):
            raise FileAlreadyExists(f"{command.path} already exists, and is not private")
        if is_implicit(lookup.inode) and command.is_implicit is not True and lookup.access.level >= Level.APPEND:
            explicit = system_attributes.with_attribute(lookup.inode, system_attributes.IMPLICIT, None)
            explicit = msgspec.structs.replace(explicit, generation=explicit.generation + 1)
            return Decision(Written(explicit, created=False), (ChangeInode(explicit),))
        return Decision(Written(lookup.inode, created=False))
    _check_may_create(command, lookup, facts)
    check_preconditions(None, command.preconditions)
    effects, parent_id = new_parents(facts, lookup, command.parent_ids, command.principal.user, command.at)
    inode = new_directory(command.path, command.inode_id, parent_id, command.principal.user, command.at)
    if command.is_implicit is True:
        inode = system_attributes.with_attribute(inode, system_attributes.IMPLICIT, "1")
    if isinstance(command.mode, int):
        inode = msgspec.structs.replace(inode, mode=command.mode)
    if isinstance(command.readers, Intent):
        source = Readers(inode.mode, inode.owner)
        readers = decide_readers(command.principal, lookup.ancestors, command.path, command.readers, source)
        inode = msgspec.structs.replace(inode, mode=readers.mode)
    if is_private(inode.mode):
        check_may_regulate(facts, lookup.access, (*lookup.ancestors, inode))
    return _creation(command, inode, (*effects, AddInode(inode)), lookup, facts)


def _creation(
    command: CreateFile | PutFile | CreateDirectory,
    inode: Inode,
    effects: tuple[Effect, ...],
    lookup: PathLookup,
    facts: Facts,
) -> Decision:
    """Complete the effects that add an inode and its missing parents."""
    appends = changes.record_created(facts, command.at, command.principal.user, effects, lookup.ancestors)
    counts = _foreign_count_effects(facts, lookup, inode.owner)
    return Decision(Written(inode, created=True), (*effects, *counts, *appends))


def _foreign_count_effects(facts: Facts, lookup: PathLookup, owner: str) -> tuple[Effect, ...]:
    """
    Update the foreign entry counts for the entry or topmost new parent added to the deepest existing directory.
    """
    if owner == lookup.nearest_ancestor.owner:
        return ()
    entries = ForeignEntries(facts)
    entries.change(lookup.ancestors, before=False, after=True)
    return entries.effects()


def _new_file(command: CreateFile | PutFile, lookup: PathLookup, facts: Facts) -> Decision:
    _check_may_create(command, lookup, facts)
    check_preconditions(None, command.preconditions)
    _check_not_condemned(command.blob, facts)
    effects, parent_id = new_parents(facts, lookup, command.parent_ids, command.principal.user, command.at)
    inode = Inode(
        id=command.inode_id,
        path=command.path,
        parent_id=parent_id,
        type=InodeType.FILE,
        mode=FILE_MODE if command.mode is None else command.mode,
        owner=command.principal.user,
        mtime=command.at if command.mtime is None else command.mtime,
        ctime=command.at,
        created_at=command.at,
        content_type=command.content_type,
        headers=system_attributes.of_content(command.headers),
        content_id=command.content_id,
        blob=command.blob,
    )
    inheriting: Sequence[Effect] = ()
    if command.readers is not None or command.save_began is not None:
        succession = _succession(command, inode, lookup, facts)
        inode, inheriting = succeed(
            facts, command.at, command.principal.user, succession, (*lookup.ancestors, inode)
        )
    inode = admit_write(command, inode, None, lookup.ancestors, facts)
    inode = with_written_goal(command, inode, None, lookup.ancestors)
    inode, versioned = _versioned(command, inode, lookup, facts)
    replication = replication_effects(command.blob.id, inode.id, command.replicate, command.at)
    inode, links = _succeeding(command, inode, lookup, facts)
    inode = _with_requested_acl(command, inode, lookup)
    return _creation(
        command,
        inode,
        (*effects, AddInode(inode, command.content), *replication, *links, *inheriting, *versioned),
        lookup,
        facts,
    )


def _succession(command: CreateFile | PutFile, inode: Inode, lookup: PathLookup, facts: Facts) -> Succession:
    principal, ancestors = command.principal, lookup.ancestors
    if command.save_began is not None and not lookup.missing:
        arrival = Arrival(inode, inode.path, command.save_began, command.readers)
        if (succession := fill_vacancy(facts, command.at, principal, ancestors, arrival)) is not None:
            return succession
    source = Readers(inode.mode, inode.owner)
    return Succession(decide_readers(principal, ancestors, inode.path, command.readers, source))


def _replace_content(command: PutFile, old: Inode, old_blob: BlobRef, lookup: PathLookup, facts: Facts) -> Decision:
    """Replace a file's content. Its ID, owner, mode and creation time stay, and its parent is not touched."""
    inode = msgspec.structs.replace(
        old,
        mtime=command.at if command.mtime is None else command.mtime,
        ctime=command.at,
        generation=old.generation + 1,
        content_type=command.content_type,
        headers=with_new_headers(old, command.headers),
        content_id=command.content_id,
        blob=command.blob,
    )
    inode = admit_write(command, inode, old, lookup.ancestors, facts)
    inode = with_written_goal(command, inode, old, lookup.ancestors)
    inode, versioned = _versioned(command, inode, lookup, facts)
    retention = Retention(command.at, command.garbage_not_before_at)
    replication = replication_effects(command.blob.id, inode.id, command.replicate, command.at)
    heir, retaining = None, list[Effect]()
    if (rule := rule_of(lookup.ancestors, command.at)).overwrites or outlives_replacement(lookup.ancestors, old):
        heir, retaining = retain_content(
            facts, command.at, command.principal.user, (*lookup.ancestors, old), rule, command.inode_id
        )
    replaced = ReplaceBlob(inode.id, old_blob, command.blob, retention, command.content, heir)
    inode, links = _succeeding(command, inode, lookup, facts)
    inode = _with_requested_acl(command, inode, lookup)
    before, after = (old, lookup.ancestors), (inode, lookup.ancestors)
    appends = changes.record(facts, ChangeKind.WRITE, command.at, command.principal.user, before, after)
    effects = (ChangeInode(inode), replaced, *replication, *links, *reindex(old, inode), *appends, *retaining)
    return Decision(Written(inode, created=False), (*effects, *versioned))


def _succeeding(
    command: CreateFile | PutFile, inode: Inode, lookup: PathLookup, facts: Facts
) -> tuple[Inode, Sequence[Effect]]:
    if command.succeeds is None:
        return inode, ()
    return succeed_renamed(facts, command.at, command.principal, command.succeeds, (*lookup.ancestors, inode))


def _with_requested_acl(command: CreateFile | PutFile, inode: Inode, lookup: PathLookup) -> Inode:
    request = command.headers and command.headers.get(system_attributes.PUBLIC)
    return with_public_acl(command.principal, (*lookup.ancestors, inode), request) if request else inode


def _versioned(
    command: CreateFile | PutFile, inode: Inode, lookup: PathLookup, facts: Facts
) -> tuple[Inode, Sequence[Effect]]:
    lock, may_replace = lock_in(command.headers), isinstance(command, PutFile)
    return with_new_version(facts, command.at, command.principal, lookup.chain, inode, lock, may_replace)


def _check_may_create(command: CreateFile | PutFile | CreateDirectory, lookup: PathLookup, facts: Facts) -> None:
    check_may_create(lookup.access, command.path)
    topmost = lookup.missing[0] if lookup.missing else command.path
    check_locks(
        facts, lookup.ancestors, topmost, command.at, command.principal, command.preconditions, renames=True
    )


def _check_not_condemned(blob: BlobRef, facts: Facts) -> None:
    if facts.any_condemned([each.id for each in blob.stored_blobs()]):
        raise Conflict("the upload stayed unfinished for too long and its data was discarded; upload it again")
