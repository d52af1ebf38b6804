"""The interface of the trees that can be imported."""

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager

import msgspec

from callfs.cli.files.excludes import Excludes
from callfs.cli.files.failures import UsageFailure

_URL = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://")


def is_local(source: str) -> bool:
    """
    Return whether a source is a path rather than a URL.

    :raises UsageFailure: it is neither a path nor a supported URL.
    """
    if source.startswith(("s3://", "http://", "https://")):
        return False
    if not source or _URL.match(source):
        raise UsageFailure("the source must be a directory, s3://BUCKET/PREFIX, or an http:// or https:// URL")
    return True


class Attributes(msgspec.Struct, frozen=True):
    """
    The content type, headers, tags and user metadata of an entry.

    :param content_type: the media type, or ``None`` to derive it from the extension.
    :param headers: the headers and attributes to store, named as in :attr:`callfs.model.Inode.headers`.
    :param omitted: the reason why some of the attributes cannot be stored. It is reported as an error.
    :param is_complete: false if the source may have more attributes, which it did not show.
    """

    content_type: str | None = None
    headers: dict[str, str] | None = None
    omitted: Exception | None = None
    is_complete: bool = True


class SourceEntry(msgspec.Struct, frozen=True):
    """
    A file or directory of a source, as it was when it was listed.

    :param path: the path relative to the source's root, without a leading slash. It is empty for the root.
    :param mtime: the modification time in microseconds since the Unix epoch, if the source has one.
    :param mode: the mode of a new copy, or ``None`` for the default.
    :param owner: the owner of a new copy, if the source knows CallFS users.
    :param sha256: the digest of the content, if the listing has it.
    :param error: the reason why the entry cannot be imported. It is then reported and skipped.
    :param version: a value that changes with every write, if ``mtime`` does not.
    :param attributes: ``None`` in a listing, and if the source has no attributes.
    """

    path: str
    is_directory: bool = False
    size: int = 0
    mtime: int | None = None
    mode: int | None = None
    owner: str | None = None
    sha256: bytes | None = None
    error: Exception | None = None
    version: str = ""
    attributes: Attributes | None = None


class Content(msgspec.Struct, frozen=True):
    """
    An open file of a source.

    :param entry: the file as it is now, which may differ from the listing.
    :param read: returns up to the given number of bytes. It is called until it returns none, and the copy is
        published only after that. It must raise an error instead if the content was incomplete, damaged or changed.
    :param fd: the descriptor of a file on this machine, which can be cloned.
    """

    entry: SourceEntry
    read: Callable[[int], bytes]
    fd: int | None = None


class Source(ABC):
    """
    A file, or a directory with its descendants. Several threads call :meth:`open` concurrently.

    Methods raise the errors in :data:`callfs.cli.files.failures.EXPECTED_ERRORS`.

    :ivar verb: the first word of the summary.
    :ivar batch_size: the number of small files that one thread reads in sequence.
    :ivar may_be_destination: whether the source could be a mount of the node's own tree.
    :ivar has_foreign_owners: whether the owners are another server's users, whose names may be impossible here.
    :ivar may_be_download: whether an entry may be private only because it was downloaded from a private directory.
    :ivar has_implicit_directories: whether a directory is only a prefix of keys, unless it has a :meth:`marker`.
    :ivar is_written_by_applications: whether the history counts its files as those of an application.
    """

    verb = "Imported"
    batch_size = 16
    may_be_destination = False
    has_foreign_owners = False
    may_be_download = False
    has_implicit_directories = False
    is_written_by_applications = False

    @abstractmethod
    def locate(self, path: str) -> str:
        """Return the full path or URL of an entry. It is the same in every run, and contains no credentials."""

    def identify(self, path: str) -> str:
        """Return text that distinguishes an entry from those of all other sources."""
        return self.locate(path)

    @abstractmethod
    def root(self) -> SourceEntry:
        """Return the top entry."""

    @abstractmethod
    def children(self, directory: SourceEntry) -> Iterator[SourceEntry]:
        """Yield the entries of a directory in any order, without holding all of them in memory."""

    @abstractmethod
    def open(self, file: SourceEntry) -> AbstractContextManager[Content]:
        """Open a file."""

    def describe(self, file: SourceEntry) -> SourceEntry:
        """Return a file with the modification time and the attributes that :meth:`open` reports."""
        return file

    def marker(self, directory: SourceEntry) -> SourceEntry | None:
        """Return the object that stands for a directory, if there is one. Call it once, after its listing."""
        return None

    def left_behind(self, excludes: Excludes) -> Iterator[str]:
        """Yield notes on what the source has besides its entries. Call it after the import."""
        return iter(())

    def check_readable(self, file: SourceEntry) -> None:  # noqa: B027 - optional
        """Raise the error that :meth:`open` would raise, if that is cheap to find out."""
