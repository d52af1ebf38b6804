"""
Decisions for ``CreateFile``, ``PutFile`` and ``CreateDirectory``.

All three check in the same order: the ancestors and the type of an existing entry, existence, permissions, and
preconditions. Errors that only a concurrent change can cause come last (the content has moved, or the blob is
condemned).
"""

from collections.abc import Sequence

import msgspec

from callfs.errors import Conflict, ContentMoved, FileAlreadyExists, NotAFile
from callfs.metadata import system_attributes
from callfs.metadata.buckets.objects import is_implicit
from callfs.metadata.buckets.versioning import NO_LOCK, lock_in, outlives_replacement, versioning_of
from callfs.metadata.commands import CreateDirectory, CreateFile, PutFile, Written
from callfs.metadata.decisions.effects import AddInode, ChangeInode, Decision, Effect, ReplaceBlob
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.protection import check_may_regulate
from callfs.metadata.decisions.history.retention import retain_content
from callfs.metadata.decisions.history.tracking import track_privacy
from callfs.metadata.decisions.history.versions import check_has_lock, with_new_version
from callfs.metadata.decisions.namespace.readers import BY_UPLOAD, Predecessor, Readers, Relation, decide_readers
from callfs.metadata.decisions.namespace.saves import Arrival, fill_vacancy
from callfs.metadata.decisions.namespace.succession import Succession, succeed
from callfs.metadata.decisions.placement.goals import with_written_goal
from callfs.metadata.decisions.placement.index import reindex
from callfs.metadata.decisions.tree import changes
from callfs.metadata.decisions.tree.deliveries import continues_delivery
from callfs.metadata.decisions.tree.foreign_entries import ForeignEntries
from callfs.metadata.decisions.tree.leases import held_leases
from callfs.metadata.decisions.tree.lookup import (
    PathLookup,
    already_exists_error,
    check_may_create,
    check_parents,
    new_directory,
    new_parents,
    resolve_path,
)
from callfs.metadata.decisions.tree.preconditions import check_inside, check_preconditions
from callfs.metadata.decisions.tree.properties import with_new_headers
from callfs.metadata.decisions.tree.publishing import with_public_acl
from callfs.metadata.decisions.tree.quotas import admit_write, check_new_directories
from callfs.metadata.decisions.tree.replaced import replaced_retention
from callfs.metadata.decisions.tree.write_locks import check_locks
from callfs.metadata.feed import ChangeKind
from callfs.metadata.history.authors import actor_of, as_created, next_edit, with_edits
from callfs.metadata.history.policy import rule_of
from callfs.model import FILE_MODE, INLINE, BlobRef, Inode, InodeType, Level, Preconditions, Principal, S3Placement
from callfs.sharing import Intent, is_private


class PlannedWrite(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of a ``PutFile``, or with ``create_only`` of a ``CreateFile``, that precede its content."""

    at: int
    principal: Principal
    path: str
    preconditions: Preconditions
    create_only: bool
    headers: dict[str, str] | None
    mode: int | None
    readers: Intent | None


_Write = CreateFile | PutFile | PlannedWrite


def check_planned_write(write: PlannedWrite, facts: Facts) -> PathLookup:
    """Make every check of the decision that depends on neither the content nor its size."""
    held_leases(facts, write.principal, write.preconditions.leases, write.at)
    lookup, principal = _check_destination(write, write.create_only, facts), write.principal
    versioning, headers = versioning_of(lookup.chain), write.headers or {}
    if (lock := lock_in(headers)) is not NO_LOCK:
        check_has_lock(versioning)
    if versioning is not None and versioning.is_suspended:
        file = _planned_file(write, lookup)
        with_new_version(facts, write.at, principal, lookup.chain, file, lock, not write.create_only)
    if system_attributes.PUBLIC in headers:
        _with_requested_acl(write, _planned_file(write, lookup), lookup)
    return lookup


def _planned_file(write: PlannedWrite, lookup: PathLookup) -> Inode:
    """Return a file with the path, mode and owner that a write would give it."""
    principal = write.principal
    if lookup.inode is not None:
        mode = _mode_after_overwrite(principal, lookup.chain, write.readers)
        return msgspec.structs.replace(
            lookup.inode, mode=mode, headers=with_new_headers(lookup.inode, write.headers)
        )
    requested = Readers(FILE_MODE if write.mode is None else write.mode, principal.user)
    mode = decide_readers(principal, lookup.ancestors, write.path, write.readers, requested).mode
    entry = new_directory(write.path, "", lookup.nearest_ancestor.id, principal.user, write.at)
    return msgspec.structs.replace(entry, type=InodeType.FILE, mode=mode)


def _check_destination(write: _Write, create_only: bool, facts: Facts) -> PathLookup:
    """Check that a file may be written at a path. This runs before the content is read, and again to publish it."""
    principal, path = write.principal, write.path
    lookup = resolve_path(facts, path, principal)
    access = lookup.access
    check_inside(lookup.ancestors, path, write.preconditions)
    check_parents(lookup)
    if lookup.inode is None:
        if not access.may_create(path):
            default = f"{principal.user} is not allowed to create entries in {access.inode.path}"
            raise access.refusal(Level.APPEND, path, default)
        check_new_directories(principal, lookup)
        check_preconditions(None, write.preconditions)
        _check_name_unlocked(write, lookup, facts)
        return lookup
    if create_only:
        raise already_exists_error(lookup.inode)
    if lookup.inode.is_directory or lookup.inode.blob is None:
        raise NotAFile(f"{path} is a directory")
    if access.level < Level.WRITE and not continues_delivery(access, write.preconditions):
        raise access.refusal(Level.WRITE, path, f"{principal.user} is not allowed to write {path}")
    if write.readers is not None:
        _mode_after_overwrite(principal, lookup.chain, write.readers)
    check_preconditions(lookup.inode, write.preconditions)
    check_locks(facts, lookup.chain, path, write.at, principal, write.preconditions)
    return lookup


def create_file(command: CreateFile, facts: Facts) -> Decision:
    """Decide :class:`callfs.metadata.commands.CreateFile`."""
    return _new_file(command, _check_destination(command, True, facts), facts)


def put_file(command: PutFile, facts: Facts) -> Decision:
    """Decide :class:`callfs.metadata.commands.PutFile`."""
    lookup = _check_destination(command, False, facts)
    if lookup.inode is None:
        return _new_file(command, lookup, facts)
    assert lookup.inode.blob is not None
    may_move = command.goal is not None and not command.is_guess and command.blob.placement != INLINE
    if not may_move and lookup.inode.blob.placement not in (INLINE, command.blob.placement):
        raise ContentMoved(f"the content of {command.path} was relocated during the write; try again")
    _check_not_condemned(command.blob, facts)
    if command.readers is not None:
        return _replace_with_intent(command, lookup.inode, lookup.inode.blob, lookup, facts)
    return _replace_content(command, lookup.inode, lookup.inode.blob, lookup, facts)


def _mode_after_overwrite(principal: Principal, chain: Sequence[Inode], intent: Intent | None) -> int:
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
    mode = _mode_after_overwrite(command.principal, lookup.chain, command.readers)
    if mode == old.mode:
        return _replace_content(command, old, old_blob, lookup, facts)
    private, ancestors = msgspec.structs.replace(old, mode=mode), lookup.ancestors
    before, after = (old, ancestors), (private, ancestors)
    closing = changes.record(facts, ChangeKind.ATTRIBUTES, command.at, command.principal.user, before, after)
    written = _replace_content(command, private, old_blob, lookup, facts)
    effects = (*closing, *track_privacy(facts, old, private, ancestors), *written.effects)
    return Decision(Written(written.result.inode, created=False, was_closed=True), effects)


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
    check_may_create(lookup.access, command.path)
    _check_name_unlocked(command, lookup, facts)
    check_preconditions(None, command.preconditions)
    actor = actor_of(command.principal)
    effects, parent_id = new_parents(facts, lookup, command.parent_ids, actor, command.at)
    inode = new_directory(command.path, command.inode_id, parent_id, command.principal.user, command.at)
    inode = as_created(inode, actor, lookup.ancestors)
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
    _check_not_condemned(command.blob, facts, isinstance(command, CreateFile) and command.is_adopted)
    actor = actor_of(command.principal)
    effects, parent_id = new_parents(facts, lookup, command.parent_ids, actor, command.at)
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
    inode = as_created(inode, actor, lookup.ancestors)
    inheriting: Sequence[Effect] = ()
    if command.readers is not None or command.save_began is not None:
        succession = _succession(command, inode, lookup, facts)
        inode, inheriting = succeed(facts, command.at, actor, succession, (*lookup.ancestors, inode))
    if command.readers is Intent.LOCAL and not is_private(inode.mode):
        inode = system_attributes.with_attribute(inode, system_attributes.IGNORED_MODE, BY_UPLOAD)
    inode = admit_write(command, inode, None, lookup.ancestors, facts)
    inode = with_written_goal(command, inode, None, lookup.ancestors)
    inode = _with_sha256_request(command, inode)
    inode, versioned = _versioned(command, inode, lookup, facts)
    inode = _with_requested_acl(command, inode, lookup)
    return _creation(
        command,
        inode,
        (*effects, AddInode(inode, command.content), *inheriting, *versioned),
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
    inode = _with_sha256_request(command, inode)
    inode, versioned = _versioned(command, inode, lookup, facts)
    retention = replaced_retention(facts, command.at, command.garbage_not_before_at)
    heir, retaining = None, list[Effect]()
    rule, actor = rule_of(lookup.ancestors, command.at), actor_of(command.principal)
    if rule.keep and actor.credential:
        inode = with_edits(inode, next_edit(old, actor, command.at))
    if rule.overwrites or outlives_replacement(lookup.ancestors, old):
        heir, retaining = retain_content(facts, command.at, actor, (*lookup.ancestors, old), rule, command.inode_id)
    replaced = ReplaceBlob(inode.id, old_blob, command.blob, retention, command.content, heir)
    inode = _with_requested_acl(command, inode, lookup)
    before, after = (old, lookup.ancestors), (inode, lookup.ancestors)
    appends = changes.record(facts, ChangeKind.WRITE, command.at, command.principal.user, before, after)
    effects = (ChangeInode(inode), replaced, *reindex(old, inode), *appends, *retaining)
    return Decision(Written(inode, created=False), (*effects, *versioned))


def _with_requested_acl(command: _Write, inode: Inode, lookup: PathLookup) -> Inode:
    request = command.headers and command.headers.get(system_attributes.PUBLIC)
    return with_public_acl(command.principal, (*lookup.ancestors, inode), request) if request else inode


def _with_sha256_request(command: CreateFile | PutFile, inode: Inode) -> Inode:
    request = command.headers and command.headers.get(system_attributes.SHA256)
    return system_attributes.with_attribute(inode, system_attributes.SHA256, request) if request else inode


def _versioned(
    command: CreateFile | PutFile, inode: Inode, lookup: PathLookup, facts: Facts
) -> tuple[Inode, Sequence[Effect]]:
    lock, may_replace = lock_in(command.headers), isinstance(command, PutFile)
    return with_new_version(facts, command.at, command.principal, lookup.chain, inode, lock, may_replace)


def _check_name_unlocked(command: _Write | CreateDirectory, lookup: PathLookup, facts: Facts) -> None:
    topmost = lookup.missing[0] if lookup.missing else command.path
    check_locks(
        facts, lookup.ancestors, topmost, command.at, command.principal, command.preconditions, renames=True
    )


def _check_not_condemned(blob: BlobRef, facts: Facts, except_disks: bool = False) -> None:
    ids = [each.id for each in blob.stored_blobs() if not except_disks or isinstance(each.placement, S3Placement)]
    if facts.any_condemned(ids):
        raise Conflict("the upload stayed unfinished for too long and its data was discarded; upload it again")
