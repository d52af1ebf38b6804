"""Converts the headers, metadata and tags of an S3 object to the attributes of a file."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from decimal import Decimal
from typing import Any
from urllib.parse import quote

from callfs.cli.files.failures import Skipped
from callfs.errors import BadRequest
from callfs.metadata.user_attributes import to_headers, with_changes
from callfs.web.s3.attributes import STORED_HEADERS, as_ascii
from callfs.web.semantics.dates import is_representable, parse_rfc3339
from callfs.web.semantics.representation import storable_header

_SECONDS = re.compile(r"-?[0-9]{1,12}(\.[0-9]+)?")
_FILENAME = re.compile(r';\s*filename\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^;]*))', re.IGNORECASE)


def original_mtime(response: Mapping[str, Any]) -> int | None:
    """Return the modification time that a tool such as rclone has stored in the metadata, if it is valid."""
    text = response["ResponseMetadata"]["HTTPHeaders"].get("x-amz-meta-mtime", "")
    mtime = int(Decimal(text) * 1_000_000) if _SECONDS.fullmatch(text) else parse_rfc3339(text)
    return mtime if mtime is not None and is_representable(mtime) else None


def stored_attributes(
    response: Mapping[str, Any], read_tags: Callable[[], Mapping[str, str]]
) -> tuple[dict[str, str], Skipped | None]:
    """Return the attributes that can be stored, and an error that names the others."""
    stored: dict[str, str] = {}
    omitted: dict[str, str] = {}

    @contextmanager
    def omitting(attribute: str) -> Iterator[None]:
        try:
            yield
        except (BadRequest, PermissionError) as error:
            omitted[attribute] = str(error)

    for name in STORED_HEADERS:
        if value := response["ResponseMetadata"]["HTTPHeaders"].get(name.lower()):
            if name == "Content-Disposition" and not value.isascii():
                value = _FILENAME.sub("" if "filename*" in value.lower() else _encoded_filename, value)
            with omitting(f"header {name}"):
                stored[name.lower()] = storable_header(name, value)
    for key, value in sorted(response.get("Metadata", {}).items()):
        with omitting(f"metadata {key}"):
            stored = with_changes(stored, to_headers({}, {key: as_ascii(value)})) or {}
    if response.get("TagCount"):
        with omitting("tags"):
            for key, value in sorted(read_tags().items()):
                with omitting(f"tag {key}"):
                    stored = with_changes(stored, to_headers({key: value}, {})) or {}
    reasons = "; ".join(dict.fromkeys(omitted.values()))
    return stored, Skipped(f"imported without its {', '.join(omitted)}: {reasons}") if omitted else None


def _encoded_filename(found: re.Match[str]) -> str:
    """Return a ``filename`` parameter in the encoding of RFC 8187."""
    name = found[2] if found[1] is None else re.sub(r"\\(.)", r"\1", found[1])
    with suppress(UnicodeError):  # headers are decoded as Latin-1, but most are UTF-8
        name = name.encode("latin-1").decode()
    return f"; filename*=UTF-8''{quote(name, safe='')}"
