"""Parsing and formatting of headers for tus 1.0, the resumable upload protocol (https://tus.io)."""

import base64
import binascii
import re
from collections.abc import Mapping

from callfs import paths
from callfs.errors import BadRequest
from callfs.fs.write.spec import ExpectedDigest
from callfs.web.semantics.dates import is_representable, parse_rfc3339
from callfs.web.semantics.representation import STORED_HEADERS, header_value

VERSION = "1.0.0"
EXTENSIONS = "creation,creation-defer-length,creation-with-upload,expiration,termination,checksum,concatenation"
CHECKSUMS = ("sha1", "sha256", "sha512")
CONTENT_TYPE = "application/offset+octet-stream"

_HEADER_KEYS = {f"callfs-{name.lower()}": name.lower() for name in STORED_HEADERS}
_TEXT_KEYS = frozenset(
    (
        "path",
        "directory",
        "relativePath",
        "filename",
        "name",
        "mtime",
        "filetype",
        "type",
        "overwrite",
        *_HEADER_KEYS,
    )
)
"""The metadata keys that the server reads. Other keys may have binary values."""

_KEY = re.compile(r"[!-+\--~]+")
_MILLISECONDS = re.compile(r"[0-9]{1,15}(?:\.[0-9]+)?")
_NUMBER = re.compile(r"[0-9]{1,18}")


def capabilities(max_bytes: int) -> dict[str, str]:
    """Return the headers that describe the server in an OPTIONS response."""
    return {
        "Tus-Resumable": VERSION,
        "Tus-Version": VERSION,
        "Tus-Extension": EXTENSIONS,
        "Tus-Max-Size": str(max_bytes),
        "Tus-Checksum-Algorithm": ",".join(CHECKSUMS),
    }


def parse_byte_count(name: str, text: str | None) -> int:
    """
    Parse a header whose value is a byte count.

    :raises BadRequest: the header is missing or is not a number.
    """
    if text is None or _NUMBER.fullmatch(text.strip(" \t")) is None:
        raise BadRequest(f"{name} must be a number of bytes")
    return int(text)


def declared_length(headers: Mapping[str, str]) -> int | None:
    """
    Return the length of a new upload, or ``None`` if the client defers it.

    :raises BadRequest: the request has neither or both of ``Upload-Length`` and ``Upload-Defer-Length``.
    """
    length, deferred = headers.get("upload-length"), headers.get("upload-defer-length")
    if deferred is None:
        return parse_byte_count("Upload-Length", length)
    if deferred.strip(" \t") != "1" or length is not None:
        raise BadRequest(
            "send either Upload-Length with the size of the upload, or Upload-Defer-Length: 1 to specify it later"
        )
    return None


def parse_checksum(text: str | None) -> ExpectedDigest | None:
    """
    Parse ``Upload-Checksum``.

    :raises BadRequest: the header is malformed, or the algorithm is unsupported.
    """
    if text is None:
        return None
    algorithm, _, value = text.strip(" \t").partition(" ")
    if algorithm not in CHECKSUMS:
        raise BadRequest(f"Upload-Checksum: the algorithm must be one of {', '.join(CHECKSUMS)}")
    try:
        return ExpectedDigest(algorithm, base64.b64decode(value, validate=True))
    except binascii.Error, ValueError:
        raise BadRequest("Upload-Checksum: the checksum isn't base64") from None


def parse_metadata(text: str | None) -> dict[str, str]:
    """
    Parse ``Upload-Metadata``, a list of keys with base64 values. Return the non-empty values of known keys.

    :raises BadRequest: the header is malformed.
    """
    found: dict[str, str] = {}
    for pair in (text or "").split(","):
        key, _, value = pair.strip(" \t").partition(" ")
        if not key:
            continue
        try:
            raw = base64.b64decode(value.strip(" "), validate=True)
            decoded = raw.decode() if key in _TEXT_KEYS else ""
        except binascii.Error, ValueError:
            raise BadRequest(f"Upload-Metadata: the value of {key[:64]!r} isn't UTF-8 text in base64") from None
        if _KEY.fullmatch(key) is None:
            raise BadRequest("Upload-Metadata: keys must be ASCII and must not contain commas")
        if decoded:
            found[key] = decoded
    return found


def header_fields(fields: Mapping[str, str]) -> dict[str, str]:
    """Return the file's stored headers as a PUT would have them. A tus request's own describe the request."""
    return {name: header_value(fields[key]) for key, name in _HEADER_KEYS.items() if key in fields}


def destination_path(fields: Mapping[str, str]) -> str:
    """
    Return the destination: ``path``, or ``directory`` plus ``relativePath``, ``filename`` or ``name``.

    :raises BadRequest: none of these fields is present, or the path refers to a directory.
    :raises callfs.errors.InvalidPath: see :func:`callfs.paths.canonical`.
    """
    full_path = fields.get("path")
    if full_path is None:
        relative = fields.get("relativePath", "null").lstrip("/")
        # Uppy sends every field as a string, so a field without a value arrives as "null".
        name = (relative if relative != "null" else "") or fields.get("filename") or fields.get("name")
        if not name:
            raise BadRequest(
                "Upload-Metadata must specify the destination, in base64: either path (the full path), or "
                "filename and directory"
            )
        full_path = f"{fields.get('directory', '')}/{name}"
    path = paths.canonical(full_path)
    if path == paths.ROOT or paths.indicates_directory(full_path):
        raise BadRequest("an upload creates a file, but its path refers to a directory")
    return path


def parse_mtime(text: str | None) -> int | None:
    """
    Parse ``mtime``, which is an RFC 3339 date-time or, as in JavaScript, milliseconds since 1970.

    :raises BadRequest: the value is in neither format.
    """
    if text is None:
        return None
    found = int(float(text) * 1000) if _MILLISECONDS.fullmatch(text) else parse_rfc3339(text)
    if found is None or not is_representable(found):
        raise BadRequest("mtime in Upload-Metadata must be an RFC 3339 date and time, or milliseconds since 1970")
    return found
