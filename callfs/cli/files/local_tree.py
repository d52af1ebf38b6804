"""A directory tree on this machine."""

import errno
import hashlib
import os
import re
import stat
import sys
import unicodedata
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

from callfs.cli.files.failures import ChangedSinceListing, NameCollision
from callfs.cli.files.local_writes import LocalWrites
from callfs.cli.files.trees import Item, Kind, Tree, join, parent
from callfs.cli.interrupt import cleanup_on_signal
from callfs.client.errors import is_local_error
from callfs.client.local_modes import exposing_bits, is_private_mode
from callfs.paths import fold
from callfs.runtime.file_status import is_directory
from callfs.runtime.portable import WINDOWS, checked_path, local_os, local_path

MAX_PATH_BYTES = 4095
"""The longest path that Linux accepts. Most programs could not open an entry with a longer one."""

RENAME_NAME = re.compile(r"\.[0-9a-f]{16}\.callfs-rename")
"""Matches the temporary name that an entry has while it is being renamed."""

_TRAVERSE = local_os.O_DIRECTORY | getattr(os, "O_PATH", os.O_RDONLY)
_MAX_STEPWISE_DEPTH = 16


class LocalTree(Tree):
    """
    A tree on a local file system.

    The root may be a symlink, because the user named it. Below the root, symlinks to directories are never
    followed, even if one replaces a directory during the walk.

    :param is_source: whether the tree is read from. A symlink to a file then counts as that file.
    :param writes: lets several trees share one flush.
    """

    def __init__(self, root: str, *, is_source: bool = False, writes: LocalWrites | None = None) -> None:
        self._root = root
        self._is_source = is_source
        self._writes = writes or LocalWrites()

    def note_change(self, path: str) -> None:
        """Record a changed entry for the next :meth:`flush`."""
        self._writes.add(self.locate(path))

    def note_unchanged(self, path: str) -> None:
        self._writes.add_if_recent(self.locate(path))

    def flush(self) -> None:
        self._writes.flush()

    def locate(self, path: str) -> str:
        return local_path(self._root, path)

    @contextmanager
    def open_parent(self, path: str) -> Iterator[tuple[int | None, str]]:
        """
        Yield a descriptor of an entry's directory and the entry's name. For the root, yield ``None`` and its path.

        A local :class:`OSError` in the block is given the entry's full path.
        """
        descriptor: int | None = None
        try:
            if len(os.fsencode(checked_path(self._root, path))) > MAX_PATH_BYTES:
                raise OSError(errno.ENAMETOOLONG, f"the path is longer than {MAX_PATH_BYTES} bytes")
            *directories, name = (self._root, *path.split("/")) if path else (self._root,)
            if len(directories) > _MAX_STEPWISE_DEPTH:
                descriptor = _open_at_once(self._root, parent(path))
            for directory in directories if descriptor is None else ():
                previous, descriptor = descriptor, _open(directory, _TRAVERSE, descriptor)
                if previous is not None:
                    os.close(previous)
            yield descriptor, name
        except OSError as error:
            if is_local_error(error) and error.errno is not None:
                error.filename = self.locate(path)
            raise
        finally:
            if descriptor is not None:
                os.close(descriptor)

    @contextmanager
    def _open(self, path: str, flags: int = 0) -> Iterator[int]:
        with ExitStack() as stack:
            directory, name = stack.enter_context(self.open_parent(path))
            descriptor = _open(name, os.O_RDONLY | local_os.O_NONBLOCK | flags, directory)
            stack.callback(os.close, descriptor)
            yield descriptor

    def stat(self, path: str) -> Item:
        with self.open_parent(path) as (directory, name):
            return self._item(path, name, directory)

    def _item(self, path: str, name: str, directory: int | None) -> Item:
        status = local_os.stat(name, dir_fd=directory, follow_symlinks=not path)
        if stat.S_ISLNK(status.st_mode):
            try:
                link, status = status, local_os.stat(name, dir_fd=directory)
            except OSError:
                return Item(path, Kind.BROKEN_SYMLINK)
            if stat.S_ISDIR(status.st_mode):
                return Item(path, Kind.DIRECTORY_SYMLINK)
            if stat.S_ISREG(status.st_mode) and not self._is_source:
                return _item(path, Kind.FILE_SYMLINK, link)
        if stat.S_ISDIR(status.st_mode):
            return _item(path, Kind.DIRECTORY, status)
        # A pipe or device that the user named is read or written like a file.
        return _item(path, Kind.FILE if stat.S_ISREG(status.st_mode) or not path else Kind.SPECIAL, status)

    def children(self, directory: Item) -> Sequence[Item]:
        return self._list(directory.path, None) if directory.is_directory else []

    def lookup(self, directory: str, names: Collection[str]) -> Sequence[Item]:
        with self._open(directory, local_os.O_DIRECTORY) as descriptor:
            found = [name for name in names if _exists(name, descriptor)]
            if any(_exists(other, descriptor) for name in found for other in _other_spellings(name)):
                # Only a listing shows how a name is spelled on a file system that ignores such differences.
                folded = {fold(name.rstrip(". ")) for name in found}
                found = [name for name in local_os.listdir(descriptor) if fold(name.rstrip(". ")) in folded]
        return self._list(directory, found)

    def _list(self, directory: str, names: Iterable[str] | None) -> list[Item]:
        items, missing = [], set()
        with self._open(directory, local_os.O_DIRECTORY) as descriptor:
            for name in sorted(local_os.listdir(descriptor) if names is None else names):
                path = join(directory, name)
                try:
                    items.append(self._item(path, name, descriptor))
                except OSError as error:
                    items.append(Item(path, Kind.UNKNOWN))
                    if isinstance(error, FileNotFoundError):
                        missing.add(name)
        # A name that is still listed has not been deleted. Some mounts list names that they cannot look up.
        deleted = missing.difference(self._names(directory) if missing else ())
        return [item for item in items if item.name not in deleted]

    def aliases(self, directory: str, names: Iterable[str], children: Sequence[Item]) -> Mapping[str, Item | None]:
        # Only the file system knows which names it treats as equal.
        with self._open(directory, local_os.O_DIRECTORY) as descriptor:
            resolved = [name for name in names if _exists(name, descriptor)]
        similar: dict[str, Item | None] = {}
        for child in children if resolved else ():
            similar[fold(child.name)] = None if fold(child.name) in similar else child
        return {name: similar.get(fold(name)) for name in resolved}

    def check_name(self, path: str) -> None:
        checked_path(self._root, path)

    def may_ignore_case(self, item: Item) -> bool:
        # Swap only ASCII letters, because file systems disagree about the others.
        swapped = os.fsdecode(os.fsencode(item.name).swapcase())
        with self.open_parent(item.path) as (directory, _):
            return _exists(swapped, directory)

    def sha256(self, item: Item) -> bytes:
        with open(local_os.open(self.locate(item.path), os.O_RDONLY | local_os.O_NONBLOCK), "rb") as file:
            if not stat.S_ISREG(local_os.fstat(file.fileno()).st_mode):
                raise ChangedSinceListing
            return hashlib.file_digest(file, "sha256").digest()

    def mkdir(self, path: str, private: bool) -> None:
        mode = 0o700 if private else 0o777
        if not path:
            local_os.makedirs(Path(self._root), mode, exist_ok=True)
            self.note_change(path)
            return
        try:
            with self.open_parent(path) as (directory, name):
                local_os.mkdir(name, mode, dir_fd=directory)
        except FileExistsError as error:
            raise NameCollision from error
        self.note_change(path)

    def restrict(self, item: Item) -> bool:
        if not item.path and not item.is_directory and not stat.S_ISREG(local_os.lstat(self._root).st_mode):
            return True
        exposing = exposing_bits(is_directory=item.kind is Kind.DIRECTORY)
        with self._open(item.path) as descriptor:
            mode = local_os.fstat(descriptor).st_mode
            if _is_shared(mode):
                return False
            if mode & exposing or self.has_own_readers(item):
                # Some file systems reject the change and others ignore it, so only the result counts.
                with suppress(OSError):
                    local_os.fchmod(descriptor, stat.S_IMODE(mode) & ~0o077)
                self.note_change(item.path)
                if local_os.fstat(descriptor).st_mode & exposing and self._others_may_reach(item.path):
                    raise PermissionError("its mode cannot be changed, so other users can read it")
                if self.has_own_readers(item):
                    raise PermissionError("its permissions cannot be changed, so other users can read it")
        return True

    if sys.platform == "win32":  # it checks only an entry's own access control list, and never its ancestors

        def admitted_readers(self, path: str, with_owner: bool) -> Sequence[str]:
            if with_owner and not self.stat(path).private:  # a dry run has not replaced the list
                return ()
            with self.open_parent(path) as (directory, name):
                return local_os.admitted_readers(name, dir_fd=directory)

        def has_own_readers(self, item: Item) -> bool:
            return item.kind is Kind.FILE and bool(self.admitted_readers(item.path, with_owner=False))

        def can_move_between(self, old: str, new: str) -> bool:
            # A moved entry keeps the rules that it has inherited from its old directory.
            return self._acl(old) == self._acl(new)

        def _acl(self, path: str) -> str:
            with self.open_parent(path) as (directory, name):
                return local_os.read_acl(name, dir_fd=directory)

    def _others_may_reach(self, path: str) -> bool:
        """Return whether other users may traverse all ancestors of an entry."""
        if WINDOWS:  # it does not check the permissions of ancestors
            return True
        entry = self.locate(path)
        directory = os.path.join(entry, "..") if is_directory(entry) else os.path.dirname(entry) or "."
        while (status := local_os.stat(directory)).st_mode & stat.S_IXOTH:
            directory = os.path.join(directory, "..")
            if os.path.samestat(status, local_os.stat(directory)):
                return True
        return False

    def set_attributes(self, item: Item, source: Item) -> None:
        mtime = source.mtime
        with self.open_parent(item.path) as (directory, name):
            self._check_unchanged(item, name, directory)
            local_os.utime(name, ns=(mtime * 1000, mtime * 1000), dir_fd=directory, follow_symlinks=False)
        self.note_change(item.path)

    def rename(self, item: Item, path: str) -> None:
        # A direct rename does nothing on most file systems if both names resolve to the same entry.
        temporary = f".{os.urandom(8).hex()}.callfs-rename"
        with self.open_parent(path) as (directory, name):
            move = partial(local_os.rename, src_dir_fd=directory, dst_dir_fd=directory)
            roll_back = partial(move, temporary, item.name)
            with cleanup_on_signal(roll_back):
                move(item.name, temporary)
                try:
                    # The lookup alone is not reliable, because the kernel may have cached the alias.
                    if _exists(name, directory) and fold(name) in map(fold, self._names(parent(path))):
                        raise NameCollision
                    move(temporary, name)
                except BaseException:
                    roll_back()
                    raise
        self.note_change(path)

    def move(self, item: Item, path: str, replaced: Item | None = None) -> None:
        with self.open_parent(item.path) as (old_directory, old_name), self.open_parent(path) as (directory, name):
            if replaced is not None:
                self._check_unchanged(replaced, name, directory)
            elif _exists(name, directory):
                raise NameCollision
            local_os.rename(old_name, name, src_dir_fd=old_directory, dst_dir_fd=directory)
        self.note_change(item.path)
        self.note_change(path)

    def _names(self, directory: str) -> list[str]:
        with self._open(directory, local_os.O_DIRECTORY) as descriptor:
            return local_os.listdir(descriptor)

    def remove(self, item: Item) -> None:
        with self.open_parent(item.path) as (directory, name):
            if item.is_directory:
                local_os.rmdir(name, dir_fd=directory)
            else:
                self._check_unchanged(item, name, directory)
                local_os.unlink(name, dir_fd=directory)
        self.note_change(parent(item.path))

    def _check_unchanged(self, item: Item, name: str, directory: int | None) -> None:
        # Do not follow a symlink, because its destination may just have been deleted.
        if _item(item.path, item.kind, local_os.lstat(name, dir_fd=directory)) != item:
            raise ChangedSinceListing


def _other_spellings(name: str) -> set[str]:
    """Return names of which at least one resolves to the same entry, if the file system has aliases for it."""
    swapped = "".join(each.swapcase() if len(each.swapcase()) == 1 else each for each in name)
    forms = (unicodedata.normalize(form, name) for form in ("NFC", "NFD"))
    return {swapped, os.fsdecode(os.fsencode(name).swapcase()), name.rstrip(". "), *forms} - {name, ""}


def _open(name: str, flags: int, directory: int | None) -> int:
    """Open a name in a directory without following a symlink, or open the root."""
    return local_os.open(name, flags if directory is None else flags | local_os.O_NOFOLLOW, dir_fd=directory)


def _open_at_once(root: str, path: str) -> int | None:
    """
    Open a directory below the root with a fixed number of system calls, instead of one per level.

    :return: ``None`` unless Linux confirms that the directory is at that path, and not behind a symlink.
    """
    with suppress(OSError), ExitStack() as stack:
        stack.callback(os.close, top := local_os.open(root, _TRAVERSE))
        expected = os.path.join(os.readlink(f"/proc/self/fd/{top}"), path)
        stack.callback(os.close, found := local_os.open(path, _TRAVERSE, dir_fd=top))
        if os.readlink(f"/proc/self/fd/{found}") == expected:
            return os.dup(found)
    return None


def _exists(name: str, directory: int | None) -> bool:
    try:
        local_os.lstat(name, dir_fd=directory)
    except OSError:
        return False
    return True


def _is_shared(mode: int) -> bool:
    """Return whether a mode is that of a directory for all users, such as ``/tmp``."""
    return bool(stat.S_ISDIR(mode) and mode & stat.S_ISVTX and mode & stat.S_IWOTH)


def _item(path: str, kind: Kind, status: os.stat_result) -> Item:
    mode, exposing = status.st_mode, exposing_bits(is_directory=kind is Kind.DIRECTORY)
    # The mode of a pipe or device says nothing about the data that passes through it.
    private = is_private_mode(mode) and (kind is Kind.DIRECTORY or stat.S_ISREG(mode))
    restrictable = bool(mode & exposing) and not _is_shared(mode)
    return Item(path, kind, status.st_size, status.st_mtime_ns // 1000, private, restrictable, status.st_ino)
