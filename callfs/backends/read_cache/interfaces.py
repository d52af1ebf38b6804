"""The parts of the read cache that the layers above it know."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Protocol

import msgspec

from callfs.backends.interfaces import IBlobBackend

_ID_LENGTH = 26


def blob_id_of(name: str) -> str:
    """Return the blob ID in the name of an object or a file."""
    return name[:_ID_LENGTH]


class CachedBlobs(Protocol):
    """The cached blobs as they are stored, below the encryption."""

    def read_now(self, blob_id: str) -> bytes | None:
        """Return a blob if it has a single block, and that is in memory."""

    def discard(self, blob_ids: Iterable[str]) -> None:
        """Remove blobs from the cache, because the bucket may have sent damaged content."""


class IReadCache(Protocol):
    """The read cache of a process."""

    @property
    def blobs(self) -> IBlobBackend:
        """The bucket as downloads see it, with the encryption above the cache."""

    @property
    def stored(self) -> CachedBlobs:
        """The wrapper below the encryption."""


class DirectoryRefused(OSError):
    """The directory has other content, or another node is using it."""


class NewFile(msgspec.Struct, frozen=True, array_like=True):
    """
    A file to which a process wants to write blocks.

    :param size: its size once it is complete.
    :param has_first_block: whether they include its first one. If not, they may continue an earlier write.
    """

    name: str
    size: int
    has_first_block: bool


class Report(msgspec.Struct, array_like=True):
    """
    A process's message to the main process. The response lists the created files, or is ``None`` after a failure.

    :param read: the files from which blocks have been read.
    :param reread: those of them that have proved popular.
    :param damaged: the files to delete.
    :param discarded: the IDs of the blobs whose files to delete.
    :param error: a description of the latest failure.
    """

    new: list[NewFile] = []
    read: set[str] = set()
    reread: set[str] = set()
    damaged: set[str] = set()
    discarded: set[str] = set()
    error: str = ""


class CacheDisk(Protocol):
    """
    The disk of a cache. Its methods block.

    :ivar is_shared: whether the node stores anything else on it.
    :ivar has_blobs: whether that includes its blobs.
    :ivar is_temporary: whether it is deleted with the node's pod.
    """

    is_shared: bool
    has_blobs: bool
    is_temporary: bool

    def identify(self) -> None:
        """Update the attributes. The directory exists."""

    def spare_bytes(self) -> int:
        """Return the space that the cache may still take, or must give up if it is negative."""


class ICacheDirectory(Protocol):
    """
    The directory of a cache. Its methods block, must not overlap, and raise ``OSError`` if the disk fails.

    :ivar is_indexing: whether :meth:`refresh` is reading the directory, which can take minutes.
    """

    disk: CacheDisk
    is_indexing: bool

    @property
    def used_bytes(self) -> int:
        """The space that the files take once they are complete. Any thread may read this."""

    @property
    def file_count(self) -> int:
        """The number of files. Any thread may read this."""

    def may_have(self, name: str) -> bool:
        """Return whether a file can exist. It can unless this process has an index. Any thread may call this."""

    def refresh(self) -> None:
        """
        Lock and index the directory, at the first call and whenever it has been deleted or replaced.

        :raises DirectoryRefused: it has other content, or another node is using it.
        """

    def create(self, files: Sequence[NewFile]) -> list[str]:
        """Make room for some files, create those that do not exist, and return the names of those that fit."""

    def mark_read(self, names: Collection[str]) -> None:
        """Record that some files have been read."""

    def promote(self, names: Collection[str]) -> None:
        """Make some files popular."""

    def shrink(self, wanted_bytes: int) -> bool:
        """Evict files until the limits hold with ``wanted_bytes`` to spare, and return whether any were evicted."""

    def blob_ids(self) -> list[str]:
        """Return the IDs of the blobs of which anything is cached. This includes :meth:`refresh`."""

    def without_source(self) -> list[str]:
        """Return the names of the files whose source is unknown. This includes :meth:`refresh`."""

    def note_sources(self, sources: Mapping[str, str]) -> None:
        """Note the paths from which some files came, by the names of those files."""

    def forget_sources(self, paths: Collection[str]) -> None:
        """Forget the sources at and below some paths."""

    def files_of(self, blob_ids: Collection[str]) -> list[str]:
        """Return the names of the files of some blobs."""

    def delete(self, names: Collection[str]) -> list[OSError]:
        """Delete some files, and return the errors for those that remain."""


class ICacheThreads(Protocol):
    """Threads whose callers stop waiting for a slow disk."""

    async def run[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run a function. Raises ``OSError`` if it fails or takes too long."""
