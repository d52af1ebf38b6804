"""The unverified signature of a request, and the rules that both signature versions share."""

import hmac
import re
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache

import msgspec

from callfs.web.s3.errors import S3Error
from callfs.web.semantics.dates import SECOND, parse_http_date, rfc3339
from callfs.web.server.http.parser import HTTP1Head
from callfs.web.server.http.request_head import TOKEN, VALUE, RequestHead

MAX_SKEW_SECONDS = 15 * 60
MAX_URL_SECONDS = 7 * 86_400
AMZ_PREFIX = "x-amz-"

_HEADER_NAME = re.compile(TOKEN)
_HEADER_VALUE = re.compile(VALUE)


class Scope(msgspec.Struct, frozen=True):
    """
    The part of a signature that selects the signing key.

    :param text: such as ``20260131/us-east-1/s3/aws4_request``.
    :param time: the request's time, such as ``20260131T081500Z``.
    """

    text: str
    time: str

    def string_to_sign(self, algorithm: str, rest: str) -> bytes:
        """Return the text that the signature of a request, chunk or trailer covers."""
        return f"{algorithm}\n{self.time}\n{self.text}\n{rest}".encode()

    def sign(self, secret: str, text: bytes) -> str:
        """Return a signature."""
        signer = _signer(secret, self.text).copy()
        signer.update(text)
        return signer.hexdigest()


@lru_cache(4096)
def _signer(secret: str, scope: str) -> hmac.HMAC:
    """Return an HMAC with the signing key. Copying it is cheaper than creating one, and keeps the GIL."""
    key = f"AWS4{secret}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")
    return hmac.new(key, digestmod="sha256")


class Claim(msgspec.Struct, frozen=True):
    """
    A signature that was parsed but not verified yet.

    :param texts: the strings to sign, one of which must match. There are several if clients differ in how they
        spell the same request. The first is the one that Amazon documents.
    :param sign: returns the signature for a secret and one of ``texts``.
    :param scope: for Signature Version 4, the scope and time, which the signatures of chunks cover too.
    """

    access_key: str
    signature: str
    texts: Sequence[bytes]
    sign: Callable[[str, bytes], str]
    scope: Scope | None = None


def parse_request_date(text: str) -> int | None:
    """Parse an HTTP date. S3 clients also write its time zone as ``+0000``, ``-0000`` or ``UTC``."""
    date, _, zone = text.rpartition(" ")
    return parse_http_date(f"{date} GMT" if zone in ("+0000", "-0000", "UTC") else text)


def check_skew(signed_at: int | None, now: int) -> None:
    """
    Check the time of a request that is signed in its headers.

    :param signed_at: ``None`` if the request has no valid date.
    """
    if signed_at is None or signed_at < 0:
        raise S3Error("AccessDenied", "AWS authentication requires a valid Date or x-amz-date header")
    if abs(signed_at - now) > MAX_SKEW_SECONDS * SECOND:
        raise S3Error(
            "RequestTimeTooSkewed",
            "the request's time differs from the server's by more than 15 minutes; correct the clock",
            ServerTime=_seconds(now),
            MaxAllowedSkewMilliseconds=str(MAX_SKEW_SECONDS * 1000),
        )


def check_expiry(expires_at: int, now: int) -> None:
    """Check that a presigned URL has not expired."""
    if now >= expires_at:
        # Applications match this message to decide whether to renew a URL.
        raise S3Error("AccessDenied", "Request has expired", ServerTime=_seconds(now))


def _seconds(timestamp: int) -> str:
    return rfc3339(timestamp)[:19] + "Z"


def signed_value(head: RequestHead, name: str, value: str) -> str:
    """Return a header's value as signatures cover it: repeated headers are joined without a space."""
    if ", " not in value or not isinstance(head, HTTP1Head):
        return value
    fields = (line.partition(":") for line in head.raw.decode("latin-1").split("\r\n")[1:])
    values = [each.strip(" \t") for found, _, each in fields if found.lower() == name]
    return ",".join(values) if values else value


def move_to_headers(headers: Mapping[str, str], query: dict[str, str]) -> dict[str, str]:
    """Remove the ``x-amz-*`` parameters from the query of a presigned URL, and return the headers with them."""
    merged = dict(headers)
    for parameter in [each for each in query if each.lower().startswith(AMZ_PREFIX)]:
        value = query.pop(parameter).encode()
        if not (_HEADER_NAME.fullmatch(parameter.encode()) and _HEADER_VALUE.fullmatch(value)):
            raise S3Error("InvalidArgument", "an x-amz-* query parameter is not valid as a header")
        text = value.decode("latin-1").strip(" \t")
        if merged.setdefault(parameter.lower(), text) != text:
            raise S3Error("InvalidArgument", f"{parameter} has different values in the query and in the headers")
    return merged
