"""Serialization of the status line and response headers, including those sent with every response."""

from collections.abc import Mapping
from functools import cache
from http import HTTPStatus

from callfs.web.messages import Policy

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
# Browsers show no PDF and play no media in a sandbox. Their own viewers load the file again, from the same URL.
_PASSIVE = (
    "default-src 'none'; style-src 'unsafe-inline'; img-src 'self'; media-src 'self'; object-src 'self'; "
    "base-uri 'none'; form-action 'none'"
)
_EMBEDDABLE: tuple[Field, ...] = (
    *(field for field in _SECURITY if field[0] != "X-Frame-Options"),
    ("Cross-Origin-Resource-Policy", "cross-origin"),
)
_POLICIES = {
    Policy.OWN: "default-src 'none'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'",
    # Stored content may use inline styles and media, but runs in a unique origin with scripts disabled.
    Policy.STORED: "sandbox; default-src 'none'; style-src 'unsafe-inline'; img-src data:; media-src data:; "
    "font-src data:; frame-ancestors 'none'",
    Policy.PASSIVE: f"{_PASSIVE}; frame-ancestors 'none'",
    Policy.EMBEDDABLE: _PASSIVE,
    Policy.LINK: "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; media-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
    Policy.PAGE: "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob:; media-src 'self'; "
    "connect-src 'self'; manifest-src 'self'; frame-src blob:; base-uri 'none'; form-action 'none'; "
    "frame-ancestors 'none'",
}

_STATUS_LINES = {status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n".encode() for status in HTTPStatus}

_CONTROL_CHARACTERS = bytes([*range(0x09), *range(0x0A, 0x20), 0x7F])


@cache
def static_fields(policy: Policy, transport_security: str, alternative: str = "") -> tuple[Field, ...]:
    """
    Return the header fields that do not depend on the request.

    :param transport_security: the ``Strict-Transport-Security`` value, or empty to omit it. It must be empty over
        plain HTTP (RFC 6797, section 7.2).
    :param alternative: the ``Alt-Svc`` value (RFC 7838), or empty to omit it.
    """
    return (
        ("Server", "CallFS"),
        *(_EMBEDDABLE if policy is Policy.EMBEDDABLE else _SECURITY),
        ("Content-Security-Policy", _POLICIES[policy]),
        *((("Strict-Transport-Security", transport_security),) if transport_security else ()),
        *((("Alt-Svc", alternative),) if alternative else ()),
    )


@cache
def lower_case(fields: tuple[Field, ...]) -> tuple[Field, ...]:
    """Return static fields with lowercase names, as HTTP/2 requires."""
    return tuple((name.lower(), value) for name, value in fields)


@cache
def static_block(policy: Policy, transport_security: str, alternative: str = "") -> bytes:
    """Return :func:`static_fields` serialized for HTTP/1."""
    return header_lines(dict(static_fields(policy, transport_security, alternative)))


def status_line(status: int) -> bytes:
    """Return the status line for a status code."""
    return _STATUS_LINES.get(status) or b"HTTP/1.1 %d Status\r\n" % status


def header_lines(headers: Mapping[str, str]) -> bytes:
    """
    Serialize header fields for HTTP/1.

    :raises ValueError: a value contains a control character, which would allow header injection, or a character
        outside Latin-1.
    """
    data = "\r\n".join([*map(": ".join, headers.items()), ""]).encode("latin-1")
    # The only control characters must be the CR LF after each field.
    if len(data) - len(data.translate(None, _CONTROL_CHARACTERS)) != 2 * len(headers):
        raise ValueError("a response header has a control character")
    return data


def header_fields(headers: Mapping[str, str]) -> list[Field]:
    """
    Return header fields in the form that HTTP/2 uses.

    :raises ValueError: see :func:`header_lines`.
    """
    header_lines(headers)
    return [(name.lower(), value) for name, value in headers.items()]
