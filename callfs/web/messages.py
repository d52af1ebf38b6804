"""Transport-independent requests and responses, as seen by routes."""

import enum
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Any, Protocol

import msgspec

from callfs.backends.interfaces import IBlobReader
from callfs.errors import ServerBusy
from callfs.fs.read import CheckCredentials
from callfs.model import ByteRange, Principal
from callfs.runtime.downloads import Suspension
from callfs.telemetry.audit import AuditDetails


class Sender(msgspec.Struct, frozen=True):
    """
    The authenticated sender of a request.

    :param principal: the result of authenticating the request's head.
    :param authenticate: verifies the same credentials again, and raises if they are no longer valid.
    """

    principal: Principal
    authenticate: Callable[[], Awaitable[Principal]]

    async def check_unchanged(self) -> None:
        """Raise unless the credentials are still valid, and give the same permissions."""
        if await self.authenticate() != self.principal:
            raise ServerBusy("your permissions changed while the request was waiting; send it again")


class Body(Protocol):
    """
    A streaming request body with back-pressure. The socket is read only while the route iterates.

    The first iteration step responds to ``Expect: 100-continue``. Iteration ends when the body is complete. It
    raises :class:`callfs.errors.BadRequest` if the client sends less than it declared, sends malformed data or
    disconnects, and :class:`callfs.errors.RequestTimeout` if the client stalls for too long. It raises
    :class:`callfs.errors.AuthenticationFailed` if the credentials were revoked while the body was arriving.
    """

    declared_length: int | None
    """The ``Content-Length``: 0 if there is no body, or ``None`` if the body is chunked."""

    def __aiter__(self) -> AsyncIterator[bytes]:
        """Iterate over non-empty chunks of at most 1 MiB."""

    def read_if_buffered(self, max_bytes: int) -> bytes | None:
        """Consume and return the whole body if it has already arrived and fits in ``max_bytes``, else ``None``."""

    async def read(self, max_bytes: int) -> bytes:
        """
        Read the whole body of a small request.

        :raises callfs.errors.PayloadTooLarge: the body exceeds ``max_bytes``. If the declared length does, this is
            raised before anything is read.
        :raises callfs.errors.Conflict: the sender's permissions changed while the body was arriving.
        """


ReserveMemory = Callable[[int], Awaitable[CheckCredentials | None]]
"""
A function that waits until a response has the given memory; see :data:`callfs.fs.read.Admit` for its result. Only
the first call reserves. The transport does this itself, but a route must call it before it opens content.
"""


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """
    A request whose credentials and path have been validated.

    :param path: the canonical path captured by the route's pattern, or ``/`` if the pattern captures none.
    :param directory_expected: whether the client indicated a directory (trailing slash or empty path).
    :param captured: the pattern's other captures, by name.
    :param principal: the authenticated caller. On a public route this is the anonymous user ``""``.
    :param client_address: the client's address, resolved through trusted proxies.
    :param secure: whether the connection to the client uses TLS.
    :param headers: the headers by lowercase name. The values of a repeated header are joined with ``, ``.
    :param parameters: the decoded query parameters. For a repeated name, the last value wins.
    """

    method: str
    path: str
    directory_expected: bool
    captured: Mapping[str, str]
    principal: Principal
    request_id: str
    client_address: str
    secure: bool
    host: str
    headers: Mapping[str, str]
    parameters: Mapping[str, str]
    body: Body
    reserve_memory: ReserveMemory
    audit: AuditDetails = msgspec.field(default_factory=AuditDetails)

    def header(self, name: str) -> str | None:
        """Return the value of a header. The name is case-insensitive."""
        return self.headers.get(name.lower())

    def query(self, name: str) -> str | None:
        """Return the value of a query parameter."""
        return self.parameters.get(name)


class BlobBody(msgspec.Struct, frozen=True):
    """
    Ranges of an open blob, optionally interleaved with literal bytes (for ``multipart/byteranges``).

    The transport closes the reader when the response ends, whether or not it succeeded.
    """

    reader: IBlobReader
    parts: tuple[bytes | ByteRange, ...]

    @property
    def length(self) -> int:
        """The total length in bytes."""
        return sum(len(part) if isinstance(part, bytes) else part.length for part in self.parts)


class Policy(enum.Enum):
    """The Content-Security-Policy of a response. Every response has exactly one."""

    __hash__ = object.__hash__  # it is a cache key of every response, and Enum hashes in Python

    OWN = enum.auto()
    """Responses generated by the API. Nothing is allowed."""

    STORED = enum.auto()
    """User-uploaded content, which is sandboxed in a unique origin with scripts disabled."""

    PASSIVE = enum.auto()
    """Stored content of a type that cannot run scripts. It is displayed or played, but never in a frame."""

    EMBEDDABLE = enum.auto()
    """Passive content whose URL works without the browser's credentials, so that any page may embed it."""

    PAGE = enum.auto()
    """The web UI."""

    LINK = enum.auto()
    """The landing page of a share link, which contains a form."""


class Audience(enum.Enum):
    """The clients to which a cache may give a response."""

    CALLER = enum.auto()
    """Only the client that asked. The response varies by credentials, and is private."""

    AS_STORED = enum.auto()
    """The response varies by credentials, but its ``Cache-Control`` is a file's metadata, and is sent unchanged."""

    ANYONE = enum.auto()
    """All clients, because the response does not depend on credentials."""


class Transfer(Protocol):
    """A handle for monitoring or aborting a response while it is being sent."""

    bytes_sent: int
    """The number of body bytes sent so far."""

    def acked_bytes(self) -> int:
        """Return a counter that increases as long as the client keeps acknowledging response data."""

    def abort(self) -> None:
        """Abort the response, so that the client cannot mistake a partial body for a complete one."""


ResponseBody = bytes | BlobBody | AsyncIterator[bytes]


class IteratorMemory(msgspec.Struct, frozen=True):
    """
    The memory of a response whose body is an iterator.

    :param suspend: releases the buffers while the client does not read, so that ``suspended_bytes`` remain.
    """

    running_bytes: int
    suspended_bytes: int
    suspend: Callable[[], Suspension]


class Response(msgspec.Struct, frozen=True, kw_only=True):
    """
    The response returned by a route.

    The transport sets ``Content-Length`` for ``bytes`` and :class:`BlobBody` bodies, and sends an iterator chunked.
    For HEAD, a route sets ``content_length`` and leaves the body empty.

    :param headers: the headers by name. Each name appears at most once.
    :param memory: the memory to reserve for streaming an iterator. Without it, the response never waits.
    :param on_start: called with the :class:`Transfer` just before the response is sent.
    :param on_finish: called after the response has ended, with whether the client acknowledged all of it.
    """

    status: int = 200
    headers: Mapping[str, str] = msgspec.field(default_factory=dict)
    body: ResponseBody = b""
    content_length: int | None = None
    policy: Policy = Policy.OWN
    audience: Audience = Audience.CALLER
    memory: IteratorMemory | None = None
    on_start: Callable[[Transfer], None] | None = None
    on_finish: Callable[[bool], Any] | None = None
