"""
Replacement of one file by another, such that the replaced file keeps its mode, owner, links and locks.

Links and locks refer to an inode, and only a write keeps the inode. A file that has any is therefore overwritten
with the other file's content. Other files are replaced by a move, which copies nothing.

Editors save in two ways. Some write a temporary file and move it over the original. Others first rename the
original to a backup name, which is recorded so that the next file at the original path can succeed it.
"""

from __future__ import annotations

import re
from contextlib import suppress

from msgspec.structs import replace

from callfs import paths
from callfs.errors import (
    Conflict,
    FileNotFound,
    PreconditionFailed,
    ResourceLocked,
)
from callfs.fs import namespace
from callfs.fs.content.read import open_file
from callfs.fs.content.write import put_file
from callfs.fs.context import FileContext, microseconds
from callfs.fs.copies.copy_file import as_upload, copy_file, loses_protection
from callfs.fs.types import MoveRequest, Upload
from callfs.fs.write_locks import locks_at
from callfs.metadata.commands import AttributeChanges, Written
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.metadata.decisions.tree.properties import property_names
from callfs.metadata.features import Feature
from callfs.metadata.interfaces import ANY_CREATOR
from callfs.model import Inode, Preconditions, Principal
from callfs.permissions import OTHERS_MAY_READ, may_write
from callfs.runtime.deferreds import returns_deferred

SAVE_SECONDS = 60
"""The maximum time between renaming a file to a backup name and creating its successor."""

_BACKUP_NAME = re.compile(r"(?:~|\.(?:bak|old|orig|tmp|sb-[\w-]+))\Z", re.IGNORECASE)
_TEMPORARY_NAME = re.compile(r"\A[.~]|\A[0-9A-F]{8}\Z|\.(?:tmp|new)\Z", re.IGNORECASE)
_RENAMED_FROM = "renamed-from"
"""The stored header of a backup, which holds the time of the rename and a :func:`_rename_key`."""

_OWNER_BITS = 0o700
_NEARBY_ENTRIES = 8
_PAGE_SIZE = 1000
_MAX_PAGES = 10


class Replacements:
    """The writes, moves and copies that may replace a file."""

    def __init__(self, context: FileContext) -> None:
        self._context = context

    async def mode_of_copy(self, source: Inode, path: str, replaced: Inode | None = None) -> int:
        """Return the source's mode, made private if a copy at ``path`` would otherwise gain readers."""
        if source.mode & OTHERS_MAY_READ and await loses_protection(self._context, source, path):
            return source.mode & _OWNER_BITS
        return source.mode if replaced is None else _restricted(source.mode, replaced)

    async def put(self, principal: Principal, path: str, upload: Upload) -> Written:
        """Write a file. If the previous file at the path has just become a backup, succeed it."""
        backup = await self._find_backup(principal, path, search_all=False)
        if backup is None:
            return await put_file(self._context, principal, path, upload)
        check_preconditions(None, upload.preconditions)
        tokens = _tokens(upload.preconditions)
        if await self._is_linked(backup):
            await self._reinstate(principal, backup, path, tokens)
            upload = replace(upload, preconditions=_pinned(tokens, backup))
        inode = (await put_file(self._context, principal, path, replace(upload, mode=backup.mode))).inode
        if inode.owner != backup.owner:
            inode = await self._set(principal, path, AttributeChanges(owner=backup.owner), _pinned(tokens, inode))
        return Written(inode, created=True)

    async def copy_over(
        self, principal: Principal, source: Inode, target: Inode, of_source: Preconditions, of_target: Preconditions
    ) -> None:
        """
        Overwrite a file with a copy of another. It becomes private if the source is.

        :param of_source: the preconditions on the source.
        :param of_target: the preconditions on the target.
        """
        check_preconditions(source, of_source)
        of_target = replace(of_target, if_match=of_target.if_match or ("*",))
        if not await self.mode_of_copy(source, target.path) & OTHERS_MAY_READ:
            await self._make_private(principal, target, of_target)
        if of_source.if_match is None:
            written = await copy_file(
                self._context, principal, source.path, target.path, of_target, None, None, True
            )
        else:
            source, written = await self._write_over(principal, source.path, target.path, of_source, of_target)
        await self._finish(principal, source, written.inode, None, of_target)

    async def move(
        self,
        principal: Principal,
        source: Inode,
        path: str,
        target: Inode | None,
        of_source: Preconditions,
        of_target: Preconditions,
    ) -> None:
        """
        Move a file or directory. A private target is never replaced by something that others can read.

        :param target: the entry to replace, or ``None`` if ``path`` must not exist.
        :param of_source: the preconditions on the source.
        :param of_target: the preconditions on the target.
        """
        if source.is_directory or (target is not None and target.is_directory):
            mode = source.mode if target is None else _restricted(source.mode, target)
            await self._move(principal, source, path, target, AttributeChanges(mode=mode), of_source)
            return
        if target is None:
            is_temporary = _TEMPORARY_NAME.search(paths.name(source.path)) is not None
            original = await self._find_backup(principal, path, search_all=is_temporary)
        else:
            original = target
        if original is None or original.id == source.id:
            changes = AttributeChanges(headers=self._backup_marker(principal, source, path))
        elif of_target.if_match is not None or await self._is_referenced(original, target is not None):
            await namespace.check_remove(self._context, principal, source.path, of_source)
            if target is None:
                of_target = _pinned(_tokens(of_target), original)
                original = await self._reinstate(principal, original, path, _tokens(of_target))
            await self._move_content(principal, source, original, of_source, of_target)
            return
        elif _is_backup_name(path, source.path):
            # The file replaces its previous backup, so its own mode and owner are the ones to pass on.
            changes = AttributeChanges(
                _restricted(source.mode, original), headers=self._backup_marker(principal, source, path)
            )
        else:
            owner = original.owner if principal.is_admin else None
            changes = AttributeChanges(mode=_restricted(original.mode, source), owner=owner)
        await self._move(principal, source, path, target, changes, of_source)

    def _backup_marker(self, principal: Principal, source: Inode, path: str) -> dict[str, str] | None:
        """Return the header change that records whether a move to ``path`` makes the file a backup."""
        is_backup = paths.parent(path) == paths.parent(source.path) and _BACKUP_NAME.search(path) is not None
        if is_backup and self._context.metadata.supports(Feature.HEADERS):
            return {
                _RENAMED_FROM: f"{self._context.now()} {_rename_key(principal, source, paths.name(source.path))}"
            }
        return {_RENAMED_FROM: ""} if _RENAMED_FROM in (source.headers or {}) else None

    async def _move(
        self,
        principal: Principal,
        source: Inode,
        path: str,
        target: Inode | None,
        changes: AttributeChanges,
        conditions: Preconditions,
    ) -> Inode:
        request = MoveRequest(
            source=source.path,
            destination=path,
            overwrite_tree=target is not None,
            # Repeating the mode would undo a concurrent change.
            attributes=replace(changes, mode=None) if changes.mode == source.mode else changes,
            preconditions=conditions,
        )
        return await namespace.move(self._context, principal, request)

    async def _move_content(
        self, principal: Principal, source: Inode, target: Inode, of_source: Preconditions, of_target: Preconditions
    ) -> None:
        """Write the source's content to the target, then remove the source. A failure leaves both files."""
        of_target = replace(of_target, if_match=of_target.if_match or ("*",))
        if not source.mode & OTHERS_MAY_READ:
            await self._make_private(principal, target, of_target)
        source, written = await self._write_over(principal, source.path, target.path, of_source, of_target)
        await self._finish(principal, source, written.inode, source.mtime, of_target)
        # A file that was written to the source path in the meantime stays, as if it had followed the move.
        with suppress(PreconditionFailed, FileNotFound):
            await namespace.remove(
                self._context, principal, source.path, False, False, _pinned(_tokens(of_source), source)
            )

    async def _write_over(
        self, principal: Principal, source: str, path: str, of_source: Preconditions, of_target: Preconditions
    ) -> tuple[Inode, Written]:
        """
        Copy the content that meets the preconditions, and return the source that it belongs to and the result.

        The result has a new entity tag. Otherwise two opposite moves could each find their source unchanged after
        the other's write, and remove both files.
        """
        opened = await open_file(self._context, principal, source)
        try:
            check_preconditions(opened.inode, of_source)
            async with as_upload(self._context, opened, of_target) as upload:
                return opened.inode, await put_file(self._context, principal, path, upload)
        finally:
            opened.reader.close()

    async def _make_private(self, principal: Principal, file: Inode, conditions: Preconditions) -> None:
        if file.mode & OTHERS_MAY_READ:
            await self._set(principal, file.path, AttributeChanges(mode=file.mode & _OWNER_BITS), conditions)

    async def _finish(
        self, principal: Principal, source: Inode, written: Inode, mtime: int | None, conditions: Preconditions
    ) -> None:
        """Set the mtime, and remove the properties that a write keeps but the source lacks."""
        stale = {name: "" for name in property_names(written.headers or {}) if name not in (source.headers or {})}
        changes = AttributeChanges(mtime=mtime, headers=stale or None)
        if changes.any():
            with suppress(PreconditionFailed, FileNotFound):  # the file has been replaced again
                await self._set(principal, written.path, changes, _pinned(_tokens(conditions), written))

    async def _set(
        self, principal: Principal, path: str, changes: AttributeChanges, conditions: Preconditions
    ) -> Inode:
        request = MoveRequest(source=path, destination=path, attributes=changes, preconditions=conditions)
        return await namespace.move(self._context, principal, request)

    async def _is_referenced(self, file: Inode, counts_locks: bool) -> bool:
        locks = await locks_at(self._context, file.path) if counts_locks else ()
        return any(lock.inode_id == file.id for lock in locks) or await self._is_linked(file)

    async def _is_linked(self, file: Inode) -> bool:
        """Return whether a file may have a link. Links are not indexed by file, so a long search assumes one."""
        after = (self._context.now(), b"")
        for _ in range(_MAX_PAGES):
            links = await self._context.metadata.list_links(ANY_CREATOR, after, _PAGE_SIZE)
            if any(link.inode_id == file.id and link.used_at is None for link in links):
                return True
            if not links:
                return False
            after = (links[-1].expires_at, links[-1].token_hash)
        return True

    async def _find_backup(self, principal: Principal, path: str, search_all: bool) -> Inode | None:
        """
        Return the file that the principal has just renamed from ``path``, if the path is still free.

        :param search_all: whether to search the whole directory, instead of the names with the same stem.
        """
        metadata, name = self._context.metadata, paths.name(path)
        parent = await metadata.get(paths.parent(path), principal)
        since = self._context.now() - microseconds(SAVE_SECONDS)
        if parent is None or not parent.is_directory or parent.ctime < since:
            return None
        prefix, limit = ("", _PAGE_SIZE) if search_all else (_stem(path), _NEARBY_ENTRIES)
        after = prefix
        found: list[tuple[int, Inode]] = []
        for _ in range(_MAX_PAGES):
            entries = await metadata.list_children(parent.id, after, limit)
            for entry in entries:
                at, _, key = (entry.headers or {}).get(_RENAMED_FROM, "").partition(" ")
                if key == _rename_key(principal, entry, name) and int(at) >= since and may_write(principal, entry):
                    found.append((int(at), entry))
            if len(entries) < limit or not paths.name(entries[-1].path).startswith(prefix):
                break
            after = paths.name(entries[-1].path)
        if not found or await metadata.get(path) is not None:
            return None
        return max(found, key=lambda each: each[0])[1]

    async def _reinstate(self, principal: Principal, backup: Inode, path: str, tokens: Preconditions) -> Inode:
        """Move a backup back to its path, leave a copy under the backup name, and return the moved file."""
        return await self._context.background.shield(self._swap_with_copy(principal, backup, path, tokens))

    @returns_deferred
    async def _swap_with_copy(self, principal: Principal, backup: Inode, path: str, tokens: Preconditions) -> Inode:
        """Copy first, so that the old content survives a crash at any point, if only under a temporary name."""
        context, unmarked = self._context, {_RENAMED_FROM: ""}
        temporary = paths.join(paths.parent(path), f".backup-{context.new_inode_id()}")
        copy = (await copy_file(context, principal, backup.path, temporary, tokens, None, None, False)).inode
        try:
            # A copy has the entity tag of its source.
            changes = AttributeChanges(headers=unmarked)
            original = await self._move(principal, backup, path, None, changes, _pinned(tokens, copy))
        except (Conflict, FileNotFound, PreconditionFailed, ResourceLocked):
            await namespace.remove(context, principal, temporary, False, False, tokens)
            raise
        owner = backup.owner if principal.is_admin else None
        changes = AttributeChanges(backup.mode, backup.mtime, owner=owner, headers=unmarked)
        await self._move(principal, copy, backup.path, None, changes, tokens)
        return original


def _stem(path: str) -> str:
    name = paths.name(path)
    return name.rpartition(".")[0] or name


def _is_backup_name(path: str, original: str) -> bool:
    """Return whether ``path`` adds a backup suffix to the original's name, or replaces its extension with one."""
    has_same_stem = _stem(path) == _stem(original) and _TEMPORARY_NAME.search(paths.name(original)) is None
    return (path.startswith(original) or has_same_stem) and _BACKUP_NAME.search(path) is not None


def _rename_key(principal: Principal, file: Inode, previous_name: str) -> str:
    """Identify a rename, so that it does not apply to another user, a copy of the file, or another directory."""
    return f"{principal.user} {file.id} {file.parent_id} {previous_name}"


def _restricted(mode: int, *others: Inode) -> int:
    """Return the mode, reduced to the owner's permissions if it is public and any of the inodes is private."""
    is_exposing = mode & OTHERS_MAY_READ and any(not each.mode & OTHERS_MAY_READ for each in others)
    return mode & _OWNER_BITS if is_exposing else mode


def _tokens(conditions: Preconditions) -> Preconditions:
    return Preconditions(lock_tokens=conditions.lock_tokens)


def _pinned(conditions: Preconditions, file: Inode) -> Preconditions:
    assert file.etag is not None
    return replace(conditions, if_match=(file.etag,))
