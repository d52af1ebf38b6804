"""
Validation and parsing of the WebSocket opening handshake (RFC 6455, sections 4.2 and 10.2).

Autobahn does not handle the handshake, because it arrives through CallFS's HTTP server.
"""

import base64
import binascii
import enum
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from callfs.errors import BadRequest, PermissionDenied
from callfs.web import write_options
from callfs.web.cors import CorsPolicy
from callfs.web.parameters import parse_integer
from callfs.web.query import Parameter
from callfs.web.routing import Access, Operation, RouteEntry
from callfs.web.schemas import Count

SUBPROTOCOL = "callfs"
VERSION = "13"
_KEY_PREFIX = "callfs.bearer."
_NO_KEY = "Bearer"

_BASE64URL = re.compile(r"[A-Za-z0-9_-]+={0,2}")
_NONCE = re.compile(r"[A-Za-z0-9+/]{22}==")
_ORIGIN = re.compile(r"(https?)://([^/?#@\s]+)", re.IGNORECASE)
_AUTHORITY = re.compile(r"(\[[0-9A-Fa-f:.%]+\]|[^:\[\]]+)(?::([0-9]{1,5}))?")
_DEFAULT_PORTS = {"http": 80, "https": 443}
_MAX_SIZE = 10**18 - 1
_SAME_ORIGIN_ONLY = CorsPolicy()


class Mode(enum.Enum):
    """The direction of a transfer."""

    DOWNLOAD = "download"
    UPLOAD = "upload"


ENTRY = RouteEntry(
    "/v1/files/ws/{path}",
    ("GET",),
    Access.USER,
    "websocket",
    (
        Parameter("mode", "The direction of the transfer.", Literal["download", "upload"], default="download"),
        Parameter("offset", "The byte offset at which a download starts.", Count),
        Parameter(
            "size",
            "The size of an upload in bytes. The upload is committed once this many have arrived.",
            Count,
        ),
    ),
    operations=(
        Operation(
            "transferByWebSocket",
            "files",
            {101: "The WebSocket is open."},
            errors=(400, 403, 412),
            headers=write_options.WEBSOCKET.honors,
            summary="Download or upload a file over a WebSocket",
            description="Requires a WebSocket upgrade. Any other request refers to an ordinary file below /ws. "
            "A download arrives in binary messages of 64 KiB. To resume the same version, send offset and "
            "If-Match, or in a browser compare the ETag before and after. An upload with size is confirmed by "
            "the text ok:SIZE. Without size, close with code 1000 and wait for the server's reply.",
        ),
    ),
)
"""The WebSocket's entry in the API description. It is not an ordinary route, because an upgrade leaves HTTP."""


@dataclass(frozen=True)
class Handshake:
    """
    A validated opening handshake.

    :param nonce: the ``Sec-WebSocket-Key`` value as received.
    :param subprotocol: the subprotocol to echo, if any.
    :param offset: for a download, the offset of the first byte to send.
    :param size: for an upload, the declared size in bytes, or ``None`` if the client's Close frame marks the end.
    """

    nonce: str
    subprotocol: str | None
    mode: Mode
    offset: int = 0
    size: int | None = None


def authorization(headers: Mapping[str, str]) -> str | None:
    """
    Return the credentials of a handshake, formatted as an ``Authorization`` header value.

    An actual ``Authorization`` header takes precedence. Browsers cannot set it on a WebSocket, so the key may
    instead be sent as the subprotocol ``callfs.bearer.<base64url of the key>``.

    :param headers: the request headers, by lowercase name.
    :return: ``None`` if there are no credentials. Malformed credentials yield a value that never authenticates.
    """
    header = headers.get("authorization")
    if header is not None:
        return header
    offered = [name for name in _subprotocols(headers) if name.startswith(_KEY_PREFIX)]
    if not offered:
        return None
    return _bearer(offered[0].removeprefix(_KEY_PREFIX)) if len(offered) == 1 else _NO_KEY


def _bearer(encoded: str) -> str:
    if _BASE64URL.fullmatch(encoded) is None:
        return _NO_KEY
    unpadded = encoded.rstrip("=")
    try:
        return f"Bearer {base64.urlsafe_b64decode(unpadded).decode('utf-8')}"
    except binascii.Error, UnicodeDecodeError:
        return _NO_KEY


def _subprotocols(headers: Mapping[str, str]) -> list[str]:
    return [name.strip() for name in headers.get("sec-websocket-protocol", "").split(",")]


def parse_handshake(
    headers: Mapping[str, str],
    parameters: Mapping[str, str],
    host: str,
    directory_expected: bool,
    cross_origin: CorsPolicy = _SAME_ORIGIN_ONLY,
) -> Handshake:
    """
    Validate and parse an opening handshake.

    :param headers: the request headers, by lowercase name.
    :param parameters: the decoded query parameters.
    :param host: the request's host, with its port if it has one.
    :param directory_expected: whether the path had a trailing slash or was empty.
    :param cross_origin: the CORS policy, which lists the other origins that may connect.
    :raises callfs.errors.BadRequest: the handshake is malformed, its version is not 13, or a parameter is invalid.
    :raises callfs.errors.PermissionDenied: the request comes from an origin that is not allowed.
    """
    _check_origin(headers.get("origin"), host, cross_origin)
    if headers.get("sec-websocket-version") != VERSION:
        raise BadRequest("only WebSocket version 13 is supported: send Sec-WebSocket-Version: 13")
    nonce = headers.get("sec-websocket-key", "")
    if _NONCE.fullmatch(nonce) is None:
        raise BadRequest("Sec-WebSocket-Key must be 16 bytes in base64")
    if directory_expected:
        raise BadRequest("a WebSocket transfers a file, but the path refers to a directory")
    subprotocol = SUBPROTOCOL if SUBPROTOCOL in _subprotocols(headers) else None
    mode = _mode(parameters.get("mode"))
    offset, size = parameters.get("offset"), parameters.get("size")
    if mode is Mode.DOWNLOAD:
        if size is not None:
            raise BadRequest("size is for uploads")
        return Handshake(nonce, subprotocol, mode, offset=0 if offset is None else _number("offset", offset))
    if offset is not None:
        raise BadRequest("offset is for downloads: an upload replaces the whole file")
    return Handshake(nonce, subprotocol, mode, size=None if size is None else _number("size", size))


def _mode(text: str | None) -> Mode:
    try:
        return Mode.DOWNLOAD if text is None else Mode(text)
    except ValueError:
        raise BadRequest("mode must be download or upload") from None


def _number(name: str, text: str) -> int:
    return parse_integer(name, text, 0, _MAX_SIZE)


def _check_origin(origin: str | None, host: str, cross_origin: CorsPolicy) -> None:
    """Reject a disallowed origin (RFC 6455, section 10.2). The scheme is ignored, as a proxy may terminate TLS."""
    if origin is None or cross_origin.allows(origin):
        return
    match = _ORIGIN.fullmatch(origin)
    if match is not None:
        default_port = _DEFAULT_PORTS[match[1].lower()]
        origin_authority = _host_and_port(match[2], default_port)
        if origin_authority is not None and origin_authority == _host_and_port(host, default_port):
            return
    raise PermissionDenied("a WebSocket may be opened only by pages of this host")


def _host_and_port(authority: str, default_port: int) -> tuple[str, int] | None:
    match = _AUTHORITY.fullmatch(authority)
    if match is None:
        return None
    return match[1].lower(), default_port if match[2] is None else int(match[2])
