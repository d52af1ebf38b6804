"""
Replacement of one file by another, such that the replaced file keeps its mode, owner, links and locks.

Each replacement is one command, in which the new file succeeds the old one. During a rolling upgrade, the new file
gets neither links nor locks.

Editors save in two ways. Some write a temporary file and move it over the original. Others first rename the
original to a backup name, which is recorded so that the next file at the original path can succeed it.
"""

from __future__ import annotations

import re

from msgspec.structs import replace

from callfs import paths
from callfs.fs import namespace
from callfs.fs.access import access_to
from callfs.fs.context import FileContext
from callfs.fs.types import MoveRequest, Replacement
from callfs.fs.write.pipeline import Recheck, Write
from callfs.fs.write.spec import Source, WriteSpec
from callfs.metadata.commands import AttributeChanges, Written
from callfs.metadata.system_attributes import RENAMED_FROM
from callfs.model import Inode, Level, Preconditions, Principal
from callfs.permissions import OTHERS_MAY_READ, owns
from callfs.storage.context import microseconds

SAVE_SECONDS = 60
"""The maximum time between renaming a file to a backup name and creating its successor."""

_BACKUP_NAME = re.compile(r"(?:~|\.(?:bak|old|orig|tmp|sb-[\w-]+))\Z", re.IGNORECASE)
_TEMPORARY_NAME = re.compile(r"\A[.~]|\A[0-9A-F]{8}\Z|\.(?:tmp|new)\Z", re.IGNORECASE)

OWNER_BITS = 0o700
_NEARBY_ENTRIES = 8
_PAGE_SIZE = 1000
_MAX_PAGES = 10


class Replacements:
    """The writes and moves that may replace a file."""

    def __init__(self, context: FileContext) -> None:
        self._context = context

    async def put(
        self, principal: Principal, path: str, spec: WriteSpec, source: Source, recheck: Recheck | None
    ) -> Written:
        """Write a file. If the previous file at the path has just become a backup, succeed it."""
        backup = await self.find_backup(principal, path)
        if backup is not None:
            mode = backup.mode if spec.mode is None else restricted(spec.mode, backup)
            spec = replace(spec, mode=mode, succeeds=backup.id)
        written = await Write(self._context, principal, path, spec, recheck).store(source)
        if backup is None:
            return written
        return await self.return_to_owner(principal, written, backup, spec.preconditions.lock_tokens)

    async def return_to_owner(
        self, principal: Principal, written: Written, backup: Inode, lock_tokens: tuple[str, ...] = ()
    ) -> Written:
        """Give a file that an administrator has saved the owner of its backup. A write cannot set the owner."""
        if written.inode.owner == backup.owner or not owns(principal, backup.owner):
            return written
        path, unchanged = written.inode.path, Preconditions((written.inode.etag or "",), lock_tokens=lock_tokens)
        changes = AttributeChanges(owner=backup.owner)
        request = MoveRequest(
            source=path, destination=path, attributes=changes, preconditions=unchanged, succeeds=backup.id
        )
        return replace(written, inode=await namespace.move(self._context, principal, request))

    async def move(self, principal: Principal, request: Replacement) -> None:
        """Move a file or directory. A private entry is never replaced by something that others can read."""
        source, path, replaced = request.source, request.destination, request.replaced
        if source.is_directory or (replaced is not None and replaced.is_directory):
            predecessor, headers = None, None
        else:
            predecessor, headers = (
                await self._predecessor(principal, request),
                self._backup_marker(principal, source, path),
            )
        # A grant does not permit changing the mode of another user's file.
        if predecessor is None or not owns(principal, source.owner):
            changes = AttributeChanges(mode=restricted(source.mode, replaced), headers=headers)
        else:
            changes = inherited(principal, predecessor, source)
        if changes.mode == source.mode:
            changes = replace(changes, mode=None)  # repeating the mode would undo a concurrent change
        await namespace.move(self._context, principal, move_request(request, source.path, changes, predecessor))

    async def _predecessor(self, principal: Principal, request: Replacement) -> Inode | None:
        """Return the file whose place a moved file takes, if any."""
        source, path = request.source, request.destination
        if request.replaced is not None:
            # A file that replaces its previous backup has its own mode, owner and links to pass on.
            return None if _is_backup_name(path, source.path) else request.replaced
        backup = await self.find_backup(principal, path, search_all=is_temporary_name(paths.name(source.path)))
        return None if backup is None or backup.id == source.id else backup

    def _backup_marker(self, principal: Principal, source: Inode, path: str) -> dict[str, str] | None:
        """Return the header change that records whether a move to ``path`` makes the file a backup."""
        is_backup = paths.parent(path) == paths.parent(source.path) and _BACKUP_NAME.search(path) is not None
        if is_backup:
            return {
                RENAMED_FROM: f"{self._context.now()} {_rename_key(principal, source, paths.name(source.path))}"
            }
        return {RENAMED_FROM: ""} if RENAMED_FROM in (source.headers or {}) else None

    async def find_backup(self, principal: Principal, path: str, search_all: bool = False) -> Inode | None:
        """
        Return the file that the principal has just renamed from ``path``, if the path is still free.

        :param search_all: whether to search the whole directory, instead of the names with the same stem.
        """
        metadata, name = self._context.metadata, paths.name(path)
        parent = await metadata.get(paths.parent(path))
        since = self._context.now() - microseconds(SAVE_SECONDS)
        if parent is None or not parent.is_directory or parent.ctime < since:
            return None
        prefix, limit = ("", _PAGE_SIZE) if search_all else (_stem(path), _NEARBY_ENTRIES)
        after = prefix
        found: list[tuple[int, Inode]] = []
        for _ in range(_MAX_PAGES):
            entries = await metadata.list_children(parent.id, after, limit)
            for entry in entries:
                at, _, key = (entry.headers or {}).get(RENAMED_FROM, "").partition(" ")
                if key == _rename_key(principal, entry, name) and int(at) >= since:
                    found.append((int(at), entry))
            if len(entries) < limit or not paths.name(entries[-1].path).startswith(prefix):
                break
            after = paths.name(entries[-1].path)
        if not found or await metadata.get(path) is not None:
            return None
        backup = max(found, key=lambda each: each[0])[1]
        access = await access_to(metadata, principal, backup.path)
        return backup if access.level_at(backup.path) >= Level.WRITE else None


def inherited(principal: Principal, predecessor: Inode, successor: Inode) -> AttributeChanges:
    """Return the mode and owner that a file takes from its predecessor. A private file stays private."""
    owner = predecessor.owner if principal.is_admin or principal.is_limited_admin else None
    return AttributeChanges(mode=restricted(predecessor.mode, successor), owner=owner)


def move_request(
    request: Replacement, source: str, changes: AttributeChanges, predecessor: Inode | None
) -> MoveRequest:
    """Return the move that puts the entry at ``source`` in place, with the predecessor's links and locks."""
    return MoveRequest(
        source=source,
        destination=request.destination,
        overwrite_tree=request.replaced is not None,
        attributes=changes,
        preconditions=request.of_source,
        succeeds=None if predecessor is None else predecessor.id,
        destination_if_match=request.of_destination.if_match,
        destination_inside=request.of_destination.inside,
    )


def restricted(mode: int, other: Inode | None) -> int:
    """Return the mode, reduced to the owner's permissions if it is public and the other inode is private."""
    is_exposing = mode & OTHERS_MAY_READ and other is not None and not other.mode & OTHERS_MAY_READ
    return mode & OWNER_BITS if is_exposing else mode


def is_temporary_name(name: str) -> bool:
    """Return whether a name is one that editors give their temporary files."""
    return _TEMPORARY_NAME.search(name) is not None


def _stem(path: str) -> str:
    name = paths.name(path)
    return name.rpartition(".")[0] or name


def _is_backup_name(path: str, original: str) -> bool:
    """Return whether ``path`` adds a backup suffix to the original's name, or replaces its extension with one."""
    has_same_stem = _stem(path) == _stem(original) and not is_temporary_name(paths.name(original))
    return (path.startswith(original) or has_same_stem) and _BACKUP_NAME.search(path) is not None


def _rename_key(principal: Principal, file: Inode, previous_name: str) -> str:
    """Identify a rename, so that it does not apply to another user, a copy of the file, or another directory."""
    return f"{principal.user} {file.id} {file.parent_id} {previous_name}"
