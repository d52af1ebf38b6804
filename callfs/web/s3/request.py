"""An authenticated S3 request, and the services that its operation uses."""

import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import NamedTuple, Protocol

import msgspec
from twisted.internet.interfaces import IReactorTime

from callfs.fs.filesystem import Filesystem
from callfs.fs.session import Session
from callfs.model import Principal
from callfs.runtime.threads import JobRunner
from callfs.telemetry.audit import AuditDetails
from callfs.web.messages import ReserveMemory
from callfs.web.s3 import keys
from callfs.web.s3.errors import invalid_argument

_NUMBER = re.compile(r"[0-9]{1,18}")


@dataclass(frozen=True, kw_only=True)
class S3Settings:
    """The settings of the S3 API; see the ``s3`` section of the configuration."""

    region: str = "us-east-1"
    domains: tuple[str, ...] = ()
    default_cors_origins: tuple[str, ...] = ()
    signature_v2: bool
    managers_may_lock: bool = False
    max_retention_seconds: float
    lifecycle_day_seconds: float = 86_400.0
    max_upload_bytes: int
    upload_expiry_seconds: float


@dataclass(kw_only=True)
class S3Services:
    """
    The dependencies of all operations.

    :param settings: the current settings, which a reload replaces.
    :param now: returns the current wall-clock timestamp.
    :param jobs: runs hashing in threads.
    """

    filesystem: Filesystem
    settings: S3Settings
    now: Callable[[], int]
    clock: IReactorTime
    jobs: JobRunner


class Payload(Protocol):
    """A request body without its ``aws-chunked`` encoding."""

    @property
    def declared_length(self) -> int | None:
        """The decoded length, if the request declares one."""

    @property
    def sha256(self) -> bytes | None:
        """The signed digest of the whole body, if there is one. The consumer must verify it."""

    @property
    def trailers(self) -> Mapping[str, str]:
        """The trailing headers by lowercase name. They are complete when the iteration has ended."""

    @property
    def has_sender_changed(self) -> bool:
        """Whether the sender's permissions changed while the body was arriving."""

    def __aiter__(self) -> AsyncIterator[bytes]:
        """Iterate over non-empty chunks. If a signature or the length is wrong, this raises instead of ending."""

    def read_if_buffered(self, max_bytes: int) -> bytes | None:
        """See :meth:`callfs.web.messages.Body.read_if_buffered`."""


AuthenticateForm = Callable[[Mapping[str, str]], Awaitable[Principal]]
"""A function that verifies the signature in the fields of a POST form, and returns the signer."""


class Caller(NamedTuple):
    """The result of authentication; see :class:`S3Request`. The user of an unsigned request is the empty string."""

    principal: Principal
    payload: Payload
    headers: Mapping[str, str]
    query: Mapping[str, str]
    authenticate_form: AuthenticateForm | None = None


class S3Request(msgspec.Struct, frozen=True, kw_only=True):
    """
    An authenticated request.

    :param bucket: the bucket's name, or empty.
    :param key: the decoded key, or empty. It need not be a valid path.
    :param headers: the headers by lowercase name, including the ``x-amz-*`` parameters of a presigned URL.
    :param query: the decoded query parameters, without those of the signature.
    :param authenticate_form: ``None`` if the request itself is signed.
    """

    services: S3Services
    principal: Principal
    method: str
    bucket: str
    key: str
    headers: Mapping[str, str]
    query: Mapping[str, str]
    payload: Payload
    request_id: str
    audit: AuditDetails
    host: str
    secure: bool
    reserve_memory: ReserveMemory
    is_virtual_host: bool = False
    authenticate_form: AuthenticateForm | None = None

    @property
    def fs(self) -> Filesystem:
        """The file system."""
        return self.services.filesystem

    @property
    def session(self) -> Session:
        """The file operations of the principal."""
        return self.services.filesystem.session(self.principal)

    @property
    def is_anonymous(self) -> bool:
        """Whether the request is unsigned."""
        return not self.principal.user

    @property
    def bucket_path(self) -> str:
        """The path of the bucket."""
        return keys.bucket_path(self.bucket)

    def number(self, name: str, default: int, minimum: int = 0, maximum: int = 2**31 - 1) -> int:
        """Return a numeric query parameter or ``x-amz-*`` header, or raise ``InvalidArgument``."""
        text = (self.headers if name.startswith("x-amz-") else self.query).get(name)
        if text is None:
            return default
        if _NUMBER.fullmatch(text) is None or not minimum <= int(text) <= maximum:
            raise invalid_argument(name, text, f"must be an integer from {minimum} to {maximum}")
        return int(text)

    def flag(self, name: str) -> bool:
        """Return a header that is true or false, by default false, or raise ``InvalidArgument``."""
        text = self.headers.get(name, "false")
        if text.lower() not in ("true", "false"):
            raise invalid_argument(name, text, "must be true or false")
        return text.lower() == "true"
