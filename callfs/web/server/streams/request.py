"""
Construction of a request head from header fields, with validation as strict as for HTTP/1.

Section numbers refer to RFC 9113. RFC 9114, section 4, has the same rules for HTTP/3.
"""

import re
from collections.abc import Sequence

from callfs.errors import BadRequest, HeadersTooLarge
from callfs.web.server.http.request_head import (
    MAX_HEAD_BYTES,
    TARGET,
    TOKEN,
    VALUE,
    RequestHead,
    add_header,
    check_header_count,
    check_header_length,
    check_target_length,
    declared_length,
    is_host,
)

_NAME = re.compile(rb"[!#$%&'*+\-.^_`|~0-9a-z]+")
_VALUE = re.compile(VALUE)
_METHOD = re.compile(TOKEN)
_TARGET = re.compile(rb"\*|/(?:" + TARGET + rb")?")
_PSEUDO = (b":method", b":scheme", b":authority", b":path")
_CONNECTION_SPECIFIC = frozenset(
    (b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade")
)
"""Connection-specific HTTP/1 headers, which could enable request smuggling through a proxy (section 8.2.2)."""


def request_head(fields: Sequence[tuple[bytes, bytes]], has_body: bool) -> RequestHead:
    """
    Parse the header fields of a request.

    :param has_body: whether more frames follow the headers.
    :raises callfs.errors.CallFSError: the fields are malformed, ambiguous or too long.
    """
    _check_sizes(fields)
    pseudo: dict[bytes, bytes] = {}
    headers: dict[str, str] = {}
    for name, value in fields:
        if name.startswith(b":"):
            if name not in _PSEUDO or name in pseudo or headers:
                raise BadRequest("a pseudo-header of the request is unknown, repeated, or out of place")
            pseudo[name] = value
        else:
            _check_field(name, value)
            add_header(headers, name.decode("ascii"), value.strip(b" \t").decode("latin-1"))
    method, target = pseudo.get(b":method", b""), pseudo.get(b":path", b"")
    if _METHOD.fullmatch(method) is None or _TARGET.fullmatch(target) is None or b":scheme" not in pseudo:
        raise BadRequest("the request's method, scheme or path is missing or malformed")
    path, _, query = target.decode("latin-1").partition("?")
    return RequestHead(
        method=method.decode("ascii"),
        path=path,
        query=query,
        host=_host(pseudo.get(b":authority"), headers),
        headers=headers,
        body_length=_body_length(headers, has_body),
    )


def _check_sizes(fields: Sequence[tuple[bytes, bytes]]) -> None:
    check_header_count(len(fields))
    total = 0
    for name, value in fields:
        if name == b":path":
            check_target_length(len(value))
            continue
        length = len(name) + len(value)
        total += length
        check_header_length(length)
    if total > MAX_HEAD_BYTES:
        raise HeadersTooLarge(f"the request's headers are longer than {MAX_HEAD_BYTES} bytes in all")


def _check_field(name: bytes, value: bytes) -> None:
    if (
        _NAME.fullmatch(name) is None
        or _VALUE.fullmatch(value) is None
        or name in _CONNECTION_SPECIFIC
        or (name == b"te" and value != b"trailers")
    ):
        raise BadRequest("a request header is malformed or is only valid in HTTP/1")


def _host(authority: bytes | None, headers: dict[str, str]) -> str:
    """
    Return the host. ``:authority`` replaces ``Host``, and they must match if both are present (section 8.3.1).
    """
    host_header = headers.get("host")
    host = host_header if authority is None else authority.decode("latin-1")
    if not host or not is_host(host) or (host_header is not None and host_header != host):
        raise BadRequest("the request's host is missing, malformed or ambiguous")
    headers["host"] = host
    return host


def _body_length(headers: dict[str, str], has_body: bool) -> int | None:
    text = headers.get("content-length")
    length = None if text is None else declared_length(text)
    if has_body:
        return length
    if length:
        raise BadRequest("the request has a Content-Length, but no body")
    return 0
