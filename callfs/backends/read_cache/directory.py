"""Creates and deletes the cache's files, and keeps them within its size. Only the main process does this."""

import fcntl
import os
import stat
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress

from callfs.backends.read_cache.files import BLOCKS_DIRECTORY, FILE_NAME, BlockFiles
from callfs.backends.read_cache.index import Index
from callfs.backends.read_cache.interfaces import CacheDisk, DirectoryRefused, NewFile, blob_id_of
from callfs.backends.read_cache.sources import Sources
from callfs.runtime.file_status import exists, matching

_TAG_NAME = "CACHEDIR.TAG"
"""The file by which backup tools recognize a cache, as in the Cache Directory Tagging Specification."""
_TAG = b"Signature: 8a477f597d28d172789f06886806bc55\n# The read cache of CallFS. It can be deleted at any time.\n"
_OWN_NAMES = frozenset((_TAG_NAME, BLOCKS_DIRECTORY, "lost+found"))

_PAGE_BYTES = 4096
_FIXED_BYTES = 35 * _PAGE_BYTES
"""The space of the tag and of the empty directories."""
_ENTRY_BYTES = 128
"""The space that a file's name takes in its directory."""

_MAX_FAILED_EVICTIONS = 16

_FILE_MODE = 0o600
_POPULAR_BIT = stat.S_ISVTX
"""The sticky bit marks popular files, so that they remain popular after a restart."""
_CREATE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK


def _disk_bytes(size: int) -> int:
    return size + -size % _PAGE_BYTES + _ENTRY_BYTES


class CacheDirectory:
    """
    The implementation of :class:`ICacheDirectory`.

    :param max_files: the number of files for which the index has memory.
    """

    def __init__(self, files: BlockFiles, disk: CacheDisk, max_bytes: int, max_files: int) -> None:
        self.disk = disk
        self.is_indexing = False
        self._files = files
        self._max_bytes = max_bytes - _FIXED_BYTES
        self._max_files = max_files
        self._index = Index()
        self._sources = Sources()
        self._lock: int | None = None
        self._indexed: tuple[int | None, ...] = ()
        """The result of :meth:`_identity` when the index was built."""

    @property
    def used_bytes(self) -> int:
        """See :attr:`ICacheDirectory.used_bytes`."""
        return self._index.total_bytes

    @property
    def file_count(self) -> int:
        """See :attr:`ICacheDirectory.file_count`."""
        return len(self._index)

    def may_have(self, name: str) -> bool:
        """See :meth:`ICacheDirectory.may_have`."""
        return name in self._index or not self._indexed

    def refresh(self) -> None:
        """See :meth:`ICacheDirectory.refresh`."""
        if self._lock is not None and self._identity() == self._indexed:
            return
        self.close()
        self._index, self._sources = Index(), Sources()
        self._claim()
        self.disk.identify()
        identity, self.is_indexing = self._identity(), True
        try:
            self._build_index()
        finally:
            self.is_indexing = False
        if identity[-1] is not None:  # otherwise it is read-only, or has just been deleted again
            self._indexed = identity

    def _claim(self) -> None:
        """Lock the directory, and create what it lacks unless it is read-only."""
        path = self._files.directory
        if not exists(path):
            os.makedirs(os.path.realpath(path), 0o700)  # it may be the target of a symbolic link
        if not stat.S_ISDIR(path.stat().st_mode):
            raise DirectoryRefused(f"{path} is not a directory")
        if foreign := sorted(set(os.listdir(path)) - _OWN_NAMES):
            raise DirectoryRefused(f"{path} has other content, such as {foreign[0]!r}")
        self._lock = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise DirectoryRefused(f"{path} is in use by another node") from None
        with suppress(OSError):  # the existing blocks are still read, and the first write reports the error
            with suppress(FileExistsError):
                os.mkdir(self._files.blocks_path, 0o700)
            with open(path / _TAG_NAME, "xb") as tag:
                tag.write(_TAG)

    def close(self) -> None:
        """Release the lock, which the exit of the process does too."""
        descriptor, self._lock, self._indexed = self._lock, None, ()
        if descriptor is not None:
            os.close(descriptor)

    def _build_index(self) -> None:
        found: list[tuple[float, str, int, bool]] = []
        for each in self._scan():
            if len(found) < self._max_files:
                found.append(each)
            else:
                self._delete(each[1])
        found.sort(reverse=True)
        while found:  # oldest first, while the list gives its memory to the index
            _, name, size, is_popular = found.pop()
            self._add(name, size)
            if is_popular:
                self._index.promote(name)

    def _add(self, name: str, size: int) -> None:
        self._index.add(name, _disk_bytes(size))
        self._sources.add(name)

    def _identity(self) -> tuple[int | None, ...]:
        def inode(name: str) -> int | None:
            with suppress(FileNotFoundError):
                return os.stat(self._files.directory / name).st_ino
            return None

        return inode(_TAG_NAME), inode(BLOCKS_DIRECTORY)

    def _scan(self) -> Iterator[tuple[float, str, int, bool]]:
        """Yield the time, name, size and popularity of each file. Files with other names are left alone."""
        for subdirectory in matching(self._files.directory, f"{BLOCKS_DIRECTORY}/?"):
            with suppress(FileNotFoundError, NotADirectoryError), os.scandir(subdirectory) as entries:
                for entry in entries:
                    if FILE_NAME.fullmatch(entry.name) and entry.path == self._files.path(entry.name):
                        with suppress(FileNotFoundError):
                            status = entry.stat(follow_symlinks=False)
                            yield status.st_mtime, entry.name, status.st_size, bool(status.st_mode & _POPULAR_BIT)

    def create(self, files: Sequence[NewFile]) -> list[str]:
        """See :meth:`ICacheDirectory.create`."""
        limit = self._limit(0)
        fitting = [file for file in files if _disk_bytes(file.size) <= limit]
        self._evict(limit)
        for file in fitting:
            self._create(file.name)
            self._add(file.name, file.size)
            if file.has_first_block and self._index.was_evicted(file.name):
                self.promote([file.name])
            self._evict(limit)
        self.shrink(0)  # the files have also taken inodes
        return [file.name for file in fitting]

    def _create(self, name: str) -> None:
        path = self._files.path(name)
        try:
            os.close(os.open(path, _CREATE_FLAGS, _FILE_MODE))
        except FileNotFoundError:
            for directory in (self._files.blocks_path, os.path.dirname(path)):
                with suppress(FileExistsError):
                    os.mkdir(directory, 0o700)
            os.close(os.open(path, _CREATE_FLAGS, _FILE_MODE))

    def mark_read(self, names: Collection[str]) -> None:
        """See :meth:`ICacheDirectory.mark_read`."""
        for name in names:
            self._index.mark_read(name)

    def promote(self, names: Collection[str]) -> None:
        """See :meth:`ICacheDirectory.promote`."""
        for name in names:
            if self._index.promote(name):
                with suppress(OSError):
                    os.chmod(self._files.path(name), _FILE_MODE | _POPULAR_BIT)

    def shrink(self, wanted_bytes: int) -> bool:
        """See :meth:`ICacheDirectory.shrink`."""
        before = self.used_bytes
        while len(self._index) and self.used_bytes > (limit := self._limit(wanted_bytes)):
            self._evict(limit)  # an incomplete file frees less than its size
        return self.used_bytes < before

    def _limit(self, wanted_bytes: int) -> int:
        return max(0, min(self._max_bytes, self.used_bytes + self.disk.spare_bytes() - wanted_bytes))

    def _evict(self, max_bytes: int) -> None:
        failures = 0
        while self.used_bytes > max_bytes or len(self._index) > self._max_files:
            try:
                self._delete(victim := self._index.victim(), is_evicted=True)
            except OSError:
                self._index.promote(victim)  # to the end of the order, so that it does not block the others
                self._index.mark_read(victim)
                if (failures := failures + 1) >= _MAX_FAILED_EVICTIONS:
                    raise

    def blob_ids(self) -> list[str]:
        """See :meth:`ICacheDirectory.blob_ids`."""
        return list({blob_id_of(name) for name in self._index.names()}) if self._refresh_if_present() else []

    def without_source(self) -> list[str]:
        """See :meth:`ICacheDirectory.without_source`."""
        return list(self._sources.unknown) if self._refresh_if_present() else []

    def _refresh_if_present(self) -> bool:
        """Return whether the directory exists, and index it if so. A missing one may be impossible to create."""
        try:
            os.stat(self._files.blocks_path)
        except FileNotFoundError, NotADirectoryError:
            return False
        self.refresh()
        return True

    def note_sources(self, sources: Mapping[str, str]) -> None:
        """See :meth:`ICacheDirectory.note_sources`."""
        self._sources.note(sources)

    def forget_sources(self, paths: Collection[str]) -> None:
        """See :meth:`ICacheDirectory.forget_sources`."""
        self._sources.forget(paths)

    def files_of(self, blob_ids: Collection[str]) -> list[str]:
        """See :meth:`ICacheDirectory.files_of`."""
        return [name for name in self._index.names() if blob_id_of(name) in blob_ids]

    def delete(self, names: Collection[str]) -> list[OSError]:
        """See :meth:`ICacheDirectory.delete`."""
        errors = []
        for name in names:
            try:
                self._delete(name)
            except OSError as error:
                errors.append(error)
        return errors

    def _delete(self, name: str, is_evicted: bool = False) -> None:
        with suppress(FileNotFoundError):
            os.unlink(self._files.path(name))
        self._index.remove(name, is_evicted)
        self._sources.remove(name)
