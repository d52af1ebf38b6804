"""Decides what an import does with an entry, given the entry at its destination."""

from collections.abc import Callable
from dataclasses import dataclass, field

from callfs.cli.files.excludes import Excludes
from callfs.cli.importing import attributes
from callfs.cli.importing.source import SourceEntry
from callfs.fs.imports.operations import MOVED, Existing, MakeDirectory, Update, origin_mark
from callfs.model import DIRECTORY_MODE, FILE_MODE
from callfs.permissions import OTHERS_MAY_READ

_OWNER_BITS = 0o700
INCOMPLETE = b"incomplete"
"""Is added to the origin of a copy that lacks some attributes, so that every later run tries again."""


@dataclass(frozen=True, kw_only=True)
class ImportOptions:
    """
    The options of ``callfs import``.

    :param owner: the owner of new entries. By default, it is the owner in the source or else of the destination.
    """

    move: bool = False
    dry_run: bool = False
    overwrite: bool = False
    checksum: bool = False
    owner: str | None = None
    excludes: Excludes = field(default_factory=Excludes)
    jobs: int = 4


def is_private(mode: int | None) -> bool:
    """Return whether a mode keeps other users out."""
    return mode is not None and not mode & OTHERS_MAY_READ


def mode_for(entry: SourceEntry, is_exposed: bool) -> int | None:
    """
    Return the mode of an entry's copy.

    :param is_exposed: whether the entry's directory is private in the source but cannot be in the destination.
    """
    if not is_exposed:
        return entry.mode
    default = DIRECTORY_MODE if entry.is_directory else FILE_MODE
    return (default if entry.mode is None else entry.mode) & _OWNER_BITS


def plan_directory(
    path: str, existing: Existing | None, owner: str, mode: int | None, may_restrict: bool
) -> tuple[MakeDirectory | Update | None, bool]:
    """
    Return the operation that a directory needs, and whether its entries must be private by themselves.

    :param may_restrict: whether an existing directory with the expected owner may be made private.
    :raises NotADirectoryError: the destination is a file.
    """
    if existing is None:
        return MakeDirectory(path, owner, mode), False
    if existing.etag is not None:
        raise NotADirectoryError(f"skipped with its contents because {path} is a file")
    if not is_private(mode):
        return None, False
    if is_private(existing.mode):
        return None, existing.owner != owner
    if not may_restrict or existing.owner != owner:
        return None, True
    return Update(path, mode=existing.mode & _OWNER_BITS), False


def must_copy(
    path: str,
    entry: SourceEntry,
    existing: Existing,
    origin: bytes,
    owner: str,
    options: ImportOptions,
    sha256: Callable[[], bytes],
) -> bool:
    """
    Return whether a file that exists in the destination must be replaced, or false if it has the same content.

    :param sha256: returns the digest of the source. It is not called if the size or the mtime settles the question.
    :raises OSError: the destination must not be replaced.
    """
    if existing.etag is None:
        raise IsADirectoryError(f"skipped because {path} is a directory")
    if existing.is_copy_of(origin + INCOMPLETE):
        return True
    if existing.size == entry.size:
        is_same_version = existing.is_copy_of(origin) and attributes.source_version(existing) == entry.version
        trusts_mtime = is_same_version and not (options.checksum or options.move or entry.sha256)
        if (trusts_mtime and existing.mtime == entry.mtime) or sha256() == existing.sha256:
            return False
    if existing.is_copy_of(origin):
        return True
    if is_private(entry.mode) and existing.owner != owner:  # a replaced file keeps its owner
        raise FileExistsError(f"skipped because it is private and {path} belongs to {existing.owner}; remove that")
    if options.overwrite:
        return True
    if existing.size == entry.size and not existing.sha256:
        raise FileExistsError(f"skipped because the server has yet to compute the SHA-256 of {path}; retry later")
    raise FileExistsError(
        f"skipped because {path} has different content, which is not a replaceable copy of this file; "
        "use --overwrite to replace it"
    )


def plan_update(
    path: str, entry: SourceEntry, existing: Existing, origin: bytes, changes: attributes.Changes, is_move: bool
) -> Update | None:
    """Return the operation that brings the attributes of an identical file up to date, if it needs one."""
    current = origin_mark(origin, existing.sha256, changes.version) if existing.is_copy_of(origin) else None
    mark = MOVED if is_move else current
    update = Update(
        path,
        existing.etag,
        mode=existing.mode & _OWNER_BITS if is_private(entry.mode) and not is_private(existing.mode) else None,
        mtime=None if entry.mtime == existing.mtime else entry.mtime,
        mark=None if mark == existing.mark else mark,
        content_type=changes.content_type,
        headers=changes.headers,
    )
    return None if update == Update(path, existing.etag) else update
