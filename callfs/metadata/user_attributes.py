"""
A file's tags and user metadata. Both are sets of keys with values, which are replaced together with the content.

Each key is a system attribute of its own, so that concurrent changes to different keys do not overwrite each other.
Values are stored with a leading ``=``, because an empty string in a change removes the key.
"""

import re
import unicodedata
from collections.abc import Mapping
from urllib.parse import quote, urlencode

from callfs.errors import BadRequest
from callfs.metadata.system_attributes import METADATA_PREFIX, TAG_PREFIX

MAX_TAGS = 10
MAX_TAG_KEY_CHARACTERS = 128
MAX_TAG_VALUE_CHARACTERS = 256
MAX_ENCODED_TAG_BYTES = 4096
MAX_METADATA_KEYS = 32
MAX_METADATA_BYTES = 2048

ALL_TAGS, ALL_METADATA = TAG_PREFIX, METADATA_PREFIX
"""In a change to stored headers, these names remove all earlier tags and all earlier metadata."""
_METADATA_KEY = re.compile(r"[a-z0-9_.-]+")

Changes = Mapping[str, str | None]
"""New values by key. ``None`` removes a key."""


def tags_in(headers: Mapping[str, str] | None) -> dict[str, str]:
    """Return the tags among a file's stored headers."""
    return _values(headers, TAG_PREFIX)


def metadata_in(headers: Mapping[str, str] | None) -> dict[str, str]:
    """Return the user metadata among a file's stored headers."""
    return _values(headers, METADATA_PREFIX)


def _values(headers: Mapping[str, str] | None, prefix: str) -> dict[str, str]:
    found = sorted(name for name in headers or () if name.startswith(prefix))
    return {name[len(prefix) :]: headers[name][1:] for name in found} if headers else {}


def encode_tags(tags: Mapping[str, str]) -> str:
    """Format tags as a query string."""
    return urlencode(tags, quote_via=quote)


def normalize_tag(text: str) -> str:
    """Return a tag's key or value in NFC, so that equal text matches however it was typed."""
    return unicodedata.normalize("NFC", text)


def to_headers(tags: Changes, metadata: Changes) -> dict[str, str]:
    """
    Validate tags and user metadata, and return them as stored headers or as changes to them.

    :raises BadRequest: a key or value is invalid, or a limit is exceeded.
    """
    headers = {}
    for key, value in tags.items():
        headers[TAG_PREFIX + _tag_key(key)] = "" if value is None else "=" + _tag_value(value)
    for key, value in metadata.items():
        headers[METADATA_PREFIX + _metadata_key(key)] = "" if value is None else "=" + _metadata_value(value)
    if len(headers) < len(tags) + len(metadata):
        raise BadRequest("a tag or metadata key is given twice")
    if len(headers) > 2 * (MAX_TAGS + MAX_METADATA_KEYS):
        raise BadRequest(f"a file can have at most {MAX_TAGS} tags and {MAX_METADATA_KEYS} metadata keys")
    check_limits({name: value for name, value in headers.items() if value})
    return headers


def with_changes(headers: Mapping[str, str] | None, changes: Mapping[str, str]) -> dict[str, str] | None:
    """
    Return stored headers with changes applied. An empty value removes a header.

    :raises BadRequest: a limit is exceeded.
    """
    cleared = tuple(prefix for prefix in (ALL_TAGS, ALL_METADATA) if prefix in changes)
    kept = {name: value for name, value in (headers or {}).items() if not name.startswith(cleared)}
    changed = {name: value for name, value in (kept | dict(changes)).items() if value}
    check_limits(changed)
    return changed or None


def check_limits(headers: Mapping[str, str]) -> None:
    """
    Check the limits on all tags and user metadata of a file. Decisions call this, so the limits must never change.

    :raises BadRequest: a limit is exceeded.
    """
    tags, metadata = tags_in(headers), metadata_in(headers)
    if len(tags) > MAX_TAGS:
        raise BadRequest(f"a file can have at most {MAX_TAGS} tags")
    if len(encode_tags(tags)) > MAX_ENCODED_TAG_BYTES:
        raise BadRequest(f"a file's tags can have at most {MAX_ENCODED_TAG_BYTES} bytes when percent-encoded")
    if len(metadata) > MAX_METADATA_KEYS or sum(map(len, (*metadata, *metadata.values()))) > MAX_METADATA_BYTES:
        raise BadRequest(
            f"a file's metadata can have at most {MAX_METADATA_KEYS} keys and {MAX_METADATA_BYTES} bytes"
        )


def _tag_key(text: str) -> str:
    key = normalize_tag(text)
    if not 0 < len(key) <= MAX_TAG_KEY_CHARACTERS or "=" in key or not _is_tag_text(key):
        raise BadRequest(
            f"a tag's key needs 1 to {MAX_TAG_KEY_CHARACTERS} characters, without ',', '=' or control characters"
        )
    return key


def _tag_value(text: str) -> str:
    value = normalize_tag(text)
    if len(value) > MAX_TAG_VALUE_CHARACTERS or not _is_tag_text(value):
        raise BadRequest(
            f"a tag's value has at most {MAX_TAG_VALUE_CHARACTERS} characters, without ',' or control characters"
        )
    return value


def _is_tag_text(text: str) -> bool:
    """A comma is forbidden because it separates the tags of a search."""
    return "," not in text and all(unicodedata.category(character) not in ("Cc", "Cs") for character in text)


def _metadata_key(text: str) -> str:
    if not text.isascii() or len(text) > MAX_METADATA_BYTES or _METADATA_KEY.fullmatch(text.lower()) is None:
        raise BadRequest("a metadata key must consist of ASCII letters, digits, '-', '_' and '.'")
    return text.lower()


def _metadata_value(text: str) -> str:
    if not text.isascii() or not text.isprintable() or text != text.strip():
        raise BadRequest(
            "a metadata value must be printable ASCII without leading or trailing spaces; percent-encode other text"
        )
    return text
