"""Writes the status line and the headers of a response, those that every response has included."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cache
from http import HTTPStatus

from callfs.web.messages import Policy, SharedHeaders

Field = tuple[str, str]

_SECURITY: tuple[Field, ...] = (
    ("X-Content-Type-Options", "nosniff"),
    ("X-Frame-Options", "DENY"),
    ("Referrer-Policy", "strict-origin-when-cross-origin"),
    (
        "Permissions-Policy",
        "geolocation=(), microphone=(), camera=(), payment=(), usb=(), magnetometer=(), gyroscope=(), "
        "accelerometer=()",
    ),
    ("Cross-Origin-Opener-Policy", "same-origin"),
    ("Cross-Origin-Embedder-Policy", "require-corp"),
)
_POLICIES = {
    Policy.OWN: "default-src 'none'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'",
    # It may show its own inline styles and media, but runs in an origin of its own and without scripts.
    Policy.STORED: "sandbox; default-src 'none'; style-src 'unsafe-inline'; img-src data:; media-src data:; "
    "font-src data:; frame-ancestors 'none'",
    Policy.LINK: "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
    Policy.PAGE: "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob:; media-src 'self'; "
    "connect-src 'self'; frame-src blob:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
}

_STATUS_LINES = {status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n".encode() for status in HTTPStatus}

_UNSAFE = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")


@cache
def static_fields(policy: Policy, transport_security: str, alternative: str = "") -> tuple[Field, ...]:
    """
    The headers that don't depend on the request.

    :param transport_security: over TLS the value of ``Strict-Transport-Security``, empty for none; always empty
        over plain HTTP (RFC 6797, section 7.2).
    :param alternative: the value of ``Alt-Svc`` (RFC 7838), empty for none.
    """
    return (
        ("Server", "CallFS"),
        *_SECURITY,
        ("Content-Security-Policy", _POLICIES[policy]),
        *((("Strict-Transport-Security", transport_security),) if transport_security else ()),
        *((("Alt-Svc", alternative),) if alternative else ()),
    )


@cache
def lower_case(fields: tuple[Field, ...]) -> tuple[Field, ...]:
    """Fields that stay the same, as HTTP/2 has them."""
    return tuple((name.lower(), value) for name, value in fields)


@cache
def static_block(policy: Policy, transport_security: str, alternative: str = "") -> bytes:
    """:func:`static_fields` as HTTP/1 has them."""
    return header_lines(dict(static_fields(policy, transport_security, alternative)))


def status_line(status: int) -> bytes:
    """The first line of a response."""
    return _STATUS_LINES.get(status) or b"HTTP/1.1 %d Status\r\n" % status


def header_lines(headers: Mapping[str, str]) -> bytes:
    """
    Header fields as they go over the wire.

    :raises ValueError: a value has a control character or one outside Latin-1: it would be another header.
    """
    if type(headers) is SharedHeaders:
        headers.lines = headers.lines or _lines(headers)
        return headers.lines
    return _lines(headers)


def _lines(headers: Mapping[str, str]) -> bytes:
    lines = [f"{name}: {value}" for name, value in headers.items()]
    if _UNSAFE.search("".join(lines)) is not None:
        raise ValueError("a response header has a control character")
    lines.append("")
    return "\r\n".join(lines).encode("latin-1")


def header_fields(headers: Mapping[str, str]) -> list[Field]:
    """
    Header fields as HTTP/2 has them.

    :raises ValueError: see :func:`header_lines`.
    """
    header_lines(headers)
    return [(name.lower(), value) for name, value in headers.items()]
