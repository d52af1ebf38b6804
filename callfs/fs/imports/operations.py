"""The messages between ``callfs import`` and the node. They are sent as MessagePack and never stored."""

import base64
import hashlib
from typing import Annotated

import msgspec

MAX_OPERATIONS = 4096
"""The maximum number of paths or operations in a request."""
MAX_REQUEST_BYTES = 32 * 1024 * 1024
LENGTH_BYTES = 4
SHA256_BYTES = 32

MOVED = "moved"
"""The mark of a file whose source was removed. No later import replaces it without ``--overwrite``."""

_Mode = Annotated[int, msgspec.Meta(ge=0, le=0o777)]


def origin_mark(origin: bytes, sha256: bytes, version: str = "") -> str:
    """
    Return the mark that identifies a file as the copy of a source file. It no longer matches after any other write.

    :param origin: a hash of the source file's location.
    :param version: the version of a source file whose mtime does not reveal changes.
    """
    return base64.b64encode(hashlib.sha256(origin + sha256).digest()[:9]).decode() + (version and f":{version}")


class Existing(msgspec.Struct, frozen=True, array_like=True):
    """
    An entry of the tree.

    :param etag: the entity tag of a file, or ``None`` for a directory.
    :param mark: :data:`MOVED`, a value of :func:`origin_mark`, or ``None`` if the entry was not imported.
    :param headers: the stored headers of a file's content or a directory's marker.
    :param is_implicit: whether it is a directory that S3 clients see only as a prefix of other keys.
    :param ignores_modes: for an inspected directory, see :func:`callfs.sharing.ignores_local_modes`.
    """

    id: str
    mode: int
    owner: str
    mtime: int
    etag: str | None = None
    size: int = 0
    sha256: bytes = b""
    mark: str | None = None
    content_type: str | None = None
    headers: dict[str, str] = {}
    is_implicit: bool = False
    ignores_modes: bool = False

    @property
    def version(self) -> str:
        """The version in the mark."""
        return (self.mark or "").partition(":")[2]

    def is_copy_of(self, origin: bytes) -> bool:
        """Return whether the file is an unmodified copy of any version of a source file."""
        return (self.mark or "").partition(":")[0] == origin_mark(origin, self.sha256)


class _Operation(msgspec.Struct, frozen=True, array_like=True, tag=True):
    path: str


class MakeDirectory(_Operation, frozen=True):
    """
    Create a directory, unless it exists. It is skipped if the request fails to create an ancestor.

    :param is_implicit: whether S3 clients should see it only as a prefix of other keys.
    """

    owner: str
    mode: _Mode | None
    is_implicit: bool = False


class MarkDirectory(_Operation, frozen=True):
    """
    Make a directory an S3 key.

    :param headers: the stored headers to set. An empty value removes one.
    :param mark: a value of :func:`origin_mark`, or ``None`` to keep the directory's.
    """

    headers: dict[str, str]
    mark: str | None = None


class Update(_Operation, frozen=True):
    """
    Change the attributes that are not ``None``.

    :param etag: the entity tag of the file, or ``None`` for a directory.
    :param headers: the stored headers to set. An empty value removes one.
    """

    etag: str | None = None
    mode: _Mode | None = None
    mtime: int | None = None
    mark: str | None = None
    content_type: str | None = None
    headers: dict[str, str] | None = None

    @property
    def changes_attributes(self) -> bool:
        """Whether it changes the content type, a header, a tag or user metadata."""
        return bool(self.content_type or self.headers)


class Store(_Operation, frozen=True):
    """
    Write a file. Its content is ``data``, a clone, or a stream that follows the operation and ends with its digest.

    :param mode: the mode of a new file. If it is private, a replaced file becomes private too.
    :param origin: see :func:`origin_mark`. If ``None``, the file is marked as :data:`MOVED`.
    :param replaces: the entity tag of the file to replace, or ``None`` if there must be no file.
    :param inside: the ID of the private directory that must still be an ancestor.
    :param clone: the blob ID under which the command has placed the content in the staging directory.
    :param version: see :func:`origin_mark`.
    :param is_application: see :class:`callfs.model.Principal`.
    """

    owner: str
    mode: _Mode | None
    mtime: int | None
    content_type: str | None
    headers: dict[str, str] | None
    origin: bytes | None
    replaces: str | None
    inside: str | None
    size: Annotated[int, msgspec.Meta(ge=0)]
    sha256: bytes = b""
    data: bytes | None = None
    clone: str | None = None
    version: str = ""
    is_application: bool = False


class Verify(_Operation, frozen=True):
    """Read a file's content back, and check that it has the given digest."""

    sha256: bytes


Operation = MakeDirectory | MarkDirectory | Update | Store | Verify


class Rejection(msgspec.Struct, frozen=True, array_like=True):
    """The error response that an operation would have had as a request of its own."""

    status: int
    body: bytes


class Outcome(msgspec.Struct, frozen=True, array_like=True):
    """The entry after an operation, or the reason why the operation failed."""

    entry: Existing | None
    rejection: Rejection | None = None
