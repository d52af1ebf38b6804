"""The request head and the validation rules that all HTTP versions share."""

import re

import msgspec

from callfs.errors import BadRequest, HeadersTooLarge, UriTooLong
from callfs.paths import MAX_PATH_BYTES

_MAX_ENCODED_PATH_BYTES = 3 * MAX_PATH_BYTES
MAX_TARGET_BYTES = 2 * _MAX_ENCODED_PATH_BYTES + 4096
"""Large enough for two fully percent-encoded paths, as ``copy_from`` requires."""

MAX_HEADER_LINE_BYTES = _MAX_ENCODED_PATH_BYTES + 4096
"""Large enough for a header that holds a URL, such as ``Destination``."""
MAX_HEAD_BYTES = 32768
"""The maximum total size of the headers, excluding the request line."""
MAX_HEADERS = 100

TOKEN = rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+"
"""The syntax of a method or field name (RFC 9110, section 5.6.2)."""

TARGET = rb"[\x21\x22\x24-\x7e\x80-\xff]+"
VALUE = rb"[^\x00-\x08\x0a-\x1f\x7f]*"
"""The syntax of a field value. Leading and trailing whitespace is not part of the value."""

_LENGTH = re.compile(r"[0-9]{1,18}")
_HOST = re.compile(r"[A-Za-z0-9\-._~%!$&'()*+,;=:\[\]]*")


class RequestHead(msgspec.Struct, frozen=True, kw_only=True):
    """
    The part of a request that precedes the body.

    :param path: the path of the request target, still percent-encoded and read as Latin-1.
    :param query: the text after the first ``?``, in the same encoding.
    :param host: the target host, or empty if an HTTP/1.0 client omits it.
    :param headers: the headers by lowercase name. The values of a repeated header are joined (RFC 9110, section
        5.3).
    :param body_length: the body length in bytes: 0 if there is no body, or ``None`` if it is not known in advance.
    """

    method: str
    path: str
    query: str
    host: str
    headers: dict[str, str]
    body_length: int | None

    @property
    def expects_continue(self) -> bool:
        """Whether the client waits for 100 (Continue) before sending the body (RFC 9110, section 10.1.1)."""
        return "100-continue" in tokens(self.headers.get("expect"))

    def upgrades_to(self, protocol: str) -> bool:
        """Return whether the client requests an upgrade to ``protocol``. Only HTTP/1.1 has upgrades."""
        return False


def tokens(value: str | None) -> tuple[str, ...]:
    """Split a comma-separated header value into lowercase tokens."""
    return () if not value else tuple(token.strip(" \t").lower() for token in value.split(","))


def add_header(headers: dict[str, str], name: str, value: str) -> None:
    """Add a header by lowercase name. Repeated cookies are joined with semicolons (RFC 9113, section 8.2.3)."""
    if name in headers:
        value = f"{headers[name]}{'; ' if name == 'cookie' else ', '}{value}"
    headers[name] = value


def check_target_length(length: int) -> None:
    """
    Check the length of the request target.

    :raises callfs.errors.UriTooLong: the target is too long.
    """
    if length > MAX_TARGET_BYTES:
        raise UriTooLong(f"the URL is longer than {MAX_TARGET_BYTES} bytes")


def check_header_count(count: int) -> None:
    """
    Check the number of request headers.

    :raises callfs.errors.HeadersTooLarge: there are too many headers.
    """
    if count > MAX_HEADERS:
        raise HeadersTooLarge(f"the request has more than {MAX_HEADERS} headers")


def check_header_length(length: int) -> None:
    """
    Check the length of one header.

    :raises callfs.errors.HeadersTooLarge: the header is too long.
    """
    if length > MAX_HEADER_LINE_BYTES:
        raise HeadersTooLarge(f"a request header is longer than {MAX_HEADER_LINE_BYTES} bytes")


def is_host(text: str) -> bool:
    """Return whether the text is a plausible host, with an optional port."""
    return _HOST.fullmatch(text) is not None


def declared_length(text: str) -> int:
    """
    Parse a ``Content-Length`` value.

    :raises callfs.errors.BadRequest: the value is malformed.
    """
    if _LENGTH.fullmatch(text) is None:
        raise BadRequest("the request's Content-Length is malformed or repeated")
    return int(text)
