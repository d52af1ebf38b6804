"""Value types for S3 requests, their responses, and the URLs of a bucket."""

import base64
import hashlib
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from urllib.parse import quote, urlsplit

from callfs.backends.s3.settings import S3Settings

Query = Sequence[tuple[str, str | None]]

_PLAIN_BUCKET = re.compile(r"[a-z0-9][a-z0-9-]{1,61}[a-z0-9]")
_DEFAULT_PORTS = {"http": ":80", "https": ":443"}


# Signature V4 signs the URL exactly as it is sent. Everything except unreserved characters (RFC 3986, section 2.3)
# is percent-encoded, so that no proxy has a reason to re-encode it.


def encoded_path(text: str) -> str:
    """Encode a key for a URL."""
    return quote(text, safe="/-_.~")


def encoded_query(query: Query) -> str:
    """Encode a query in sorted order. A parameter without a value is encoded as its bare name."""
    pairs = [(quote(name, safe="-_.~"), value) for name, value in query]
    return "&".join(
        name if value is None else f"{name}={quote(value, safe='-_.~')}" for name, value in sorted(pairs)
    )


def default_endpoint(region: str) -> str:
    """Return the AWS endpoint for a region."""
    return f"https://s3.{region}.amazonaws.com" + (".cn" if region.startswith("cn-") else "")


def is_virtual(settings: S3Settings) -> bool:
    """Return whether the bucket name is part of the host (virtual-host addressing) instead of the path."""
    if settings.addressing != "auto":
        return settings.addressing == "virtual"
    host = urlsplit(settings.endpoint or default_endpoint(settings.region)).hostname or ""
    # AWS has deprecated path-style addressing, but its certificates do not cover bucket names with dots.
    is_aws = host.endswith((".amazonaws.com", ".amazonaws.com.cn"))
    return is_aws and _PLAIN_BUCKET.fullmatch(settings.bucket) is not None


class S3Address:
    """
    Builds the URLs of a bucket and its objects.

    :ivar host: the value of the ``Host`` header.
    """

    def __init__(self, settings: S3Settings) -> None:
        parts = urlsplit(settings.endpoint or default_endpoint(settings.region))
        virtual = is_virtual(settings)
        netloc = f"{settings.bucket}.{parts.netloc}" if virtual else parts.netloc
        self.host = netloc.removesuffix(_DEFAULT_PORTS[parts.scheme])
        path = parts.path.rstrip("/") + ("" if virtual else f"/{encoded_path(settings.bucket)}")
        self._base = f"{parts.scheme}://{netloc}{path}"
        self._bucket = settings.bucket

    def url(self, key: str, query: Query = ()) -> str:
        """
        Return the URL of an object.

        :param key: the object's key, or an empty string for the bucket itself.
        """
        path = f"/{encoded_path(key)}" if key or self._base.count("/") == 2 else ""
        return f"{self._base}{path}" + (f"?{encoded_query(query)}" if query else "")

    def copy_source(self, key: str) -> str:
        """Return the ``x-amz-copy-source`` value for an object."""
        return encoded_path(f"{self._bucket}/{key}")


Chunks = tuple[bytes | memoryview, ...]


@dataclass(frozen=True)
class Content:
    """
    A request body and its digest. It can be sent any number of times.

    :param sha256: the digest of the concatenated chunks.
    """

    chunks: Chunks
    size: int
    sha256: bytes

    @property
    def checksum(self) -> str:
        """The SHA-256 digest in the format of ``x-amz-checksum-sha256``."""
        return base64.b64encode(self.sha256).decode()


def content_of(chunks: Iterable[bytes | memoryview]) -> Content:
    """Hash ``chunks`` and return them as a :class:`Content`. This is slow for large content."""
    collected = tuple(chunks)
    digest = hashlib.sha256()
    for chunk in collected:
        digest.update(chunk)
    return Content(collected, sum(len(chunk) for chunk in collected), digest.digest())


EMPTY = content_of(())


@dataclass(frozen=True, kw_only=True)
class RetryPolicy:
    """
    The timeouts and retry limits for a request.

    :param inactivity_seconds: an attempt fails if it makes no progress for this long.
    :param total_seconds: the overall deadline, at which the last attempt ends.
    :param retry_seconds: no attempt starts later than this after the first failure.
    :param attempts: the maximum number of attempts, or ``None`` to limit only the time.
    """

    inactivity_seconds: float
    total_seconds: float
    retry_seconds: float = 60.0
    attempts: int | None = None


@dataclass(frozen=True, kw_only=True)
class S3Request:
    """
    An S3 request. It can be sent any number of times.

    :param operation: the name of the S3 API operation, for messages.
    :param key: the object's key, or an empty string for a request to the bucket.
    :param headers: the headers, keyed by lowercase name. The client adds those needed for signing.
    """

    operation: str
    method: str
    key: str = ""
    query: Query = ()
    headers: Mapping[str, str] = field(default_factory=dict)
    content: Content = EMPTY


@dataclass(frozen=True)
class S3Response:
    """
    A response whose body has been read.

    :param operation: the operation of the request.
    :param headers: the headers, keyed by lowercase name.
    """

    operation: str
    status: int
    headers: Mapping[str, str]
    body: bytes


def has_s3_headers(headers: Mapping[str, str]) -> bool:
    """Return whether a response has ``x-amz-`` headers, which a proxy's own pages never have."""
    return any(name.startswith("x-amz-") for name in headers)
