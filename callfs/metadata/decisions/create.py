"""
Decisions for ``CreateFile``, ``PutFile`` and ``CreateDirectory``.

All three check in the same order: the ancestors and the type of an existing entry, existence, permissions, and
preconditions. Errors that only a concurrent change can cause come last (the content has moved, or the blob is
condemned).
"""

from __future__ import annotations

import msgspec

from callfs import permissions as access
from callfs.errors import Conflict, ContentMoved, NotAFile, PermissionDenied
from callfs.metadata.commands import CreateDirectory, CreateFile, PutFile, Written
from callfs.metadata.decisions.effects import AddInode, ChangeInode, Decision, Effect, ReplaceBlob, Retention
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.foreign_entries import ForeignEntries
from callfs.metadata.decisions.lookup import (
    PathLookup,
    already_there,
    check_parents,
    find_place,
    new_directory,
    new_parents,
)
from callfs.metadata.decisions.preconditions import check_preconditions
from callfs.metadata.decisions.properties import with_new_headers
from callfs.metadata.decisions.relocate import queued
from callfs.metadata.decisions.write_locks import check_locks
from callfs.model import FILE_MODE, INLINE, BlobRef, Inode, InodeType


def create_file(command: CreateFile, facts: Facts) -> Decision:
    """Decide :class:`callfs.metadata.commands.CreateFile`."""
    place = find_place(facts, command.path, command.principal)
    check_parents(place)
    if place.inode is not None:
        raise already_there(place.inode)
    return _new_file(command, place, facts)


def put_file(command: PutFile, facts: Facts) -> Decision:
    """Decide :class:`callfs.metadata.commands.PutFile`."""
    place = find_place(facts, command.path, command.principal)
    check_parents(place)
    if place.inode is None:
        return _new_file(command, place, facts)
    if place.inode.is_directory or place.inode.blob is None:
        raise NotAFile(f"{command.path} is a directory")
    if not access.may_write(command.principal, place.inode):
        raise PermissionDenied(f"{command.path} belongs to another user")
    check_preconditions(place.inode, command.preconditions)
    check_locks(facts, place.way, command.path, command.at, command.principal, command.preconditions)
    if place.inode.blob.placement not in (INLINE, command.blob.placement):
        raise ContentMoved(f"the content of {command.path} was relocated during the write; try again")
    _check_not_condemned(command.blob, facts)
    return _new_content(command, place.inode, place.inode.blob)


def create_directory(command: CreateDirectory, facts: Facts) -> Decision:
    """Decide :class:`callfs.metadata.commands.CreateDirectory`."""
    place = find_place(facts, command.path, command.principal)
    check_parents(place)
    if place.inode is not None:
        if not place.inode.is_directory:
            raise already_there(place.inode)
        check_preconditions(place.inode, command.preconditions)
        return Decision(Written(place.inode, created=False))
    _check_may_create(command, place, facts)
    check_preconditions(None, command.preconditions)
    effects, parent_id = new_parents(place, command.parent_ids, command.principal.user, command.at)
    inode = new_directory(command.path, command.inode_id, parent_id, command.principal.user, command.at)
    return Decision(Written(inode, created=True), (*effects, AddInode(inode), *_counted(facts, place, inode.owner)))


def _counted(facts: Facts, place: PathLookup, owner: str) -> tuple[Effect, ...]:
    """
    Update the foreign entry counts for the entry or topmost new parent added to the deepest existing directory.
    """
    if owner == place.above.owner:
        return ()
    entries = ForeignEntries(facts)
    entries.change(place.way, before=False, after=True)
    return entries.effects()


def _new_file(command: CreateFile | PutFile, place: PathLookup, facts: Facts) -> Decision:
    _check_may_create(command, place, facts)
    check_preconditions(None, command.preconditions)
    _check_not_condemned(command.blob, facts)
    effects, parent_id = new_parents(place, command.parent_ids, command.principal.user, command.at)
    inode = Inode(
        id=command.inode_id,
        path=command.path,
        parent_id=parent_id,
        type=InodeType.FILE,
        mode=FILE_MODE if command.mode is None else command.mode,
        owner=command.principal.user,
        mtime=command.at,
        ctime=command.at,
        created_at=command.at,
        content_type=command.content_type,
        headers=command.headers,
        content_id=command.content_id,
        blob=command.blob,
    )
    replication = queued(command.blob.id, inode.id, command.replicate, command.at)
    counted = _counted(facts, place, inode.owner)
    return Decision(
        Written(inode, created=True), (*effects, AddInode(inode, command.content), *replication, *counted)
    )


def _new_content(command: PutFile, old: Inode, old_blob: BlobRef) -> Decision:
    """Replace a file's content. Its ID, owner, mode and creation time stay, and its parent is not touched."""
    inode = msgspec.structs.replace(
        old,
        mtime=command.at,
        ctime=command.at,
        generation=old.generation + 1,
        content_type=command.content_type,
        headers=with_new_headers(old, command.headers),
        content_id=command.content_id,
        blob=command.blob,
    )
    retention = Retention(command.at, command.garbage_not_before_at)
    replication = queued(command.blob.id, inode.id, command.replicate, command.at)
    replaced = ReplaceBlob(inode.id, old_blob, command.blob, retention, command.content)
    return Decision(Written(inode, created=False), (ChangeInode(inode), replaced, *replication))


def _check_may_create(command: CreateFile | PutFile | CreateDirectory, place: PathLookup, facts: Facts) -> None:
    if facts.enforces_mode and not access.may_add_child(command.principal, place.above):
        raise PermissionDenied(f"no permission to create entries in {place.above.path}")
    highest = place.missing[0] if place.missing else command.path
    check_locks(facts, place.way, highest, command.at, command.principal, command.preconditions, renames=True)


def _check_not_condemned(blob: BlobRef, facts: Facts) -> None:
    if facts.any_condemned([each.id for each in blob.stored_blobs()]):
        raise Conflict("the upload stayed unfinished for too long and its data was discarded; upload it again")
