"""The headers that carry a file's tags and user metadata."""

from collections.abc import Mapping
from urllib.parse import unquote_to_bytes

from callfs.errors import BadRequest
from callfs.metadata import user_attributes

TAGS = "X-CallFS-Tags"
METADATA_PREFIX = "X-CallFS-Meta-"

_TAGS, _METADATA_PREFIX = TAGS.lower(), METADATA_PREFIX.lower()


def from_request(request: Mapping[str, str]) -> dict[str, str]:
    """
    Return the stored headers for the tags and user metadata of an upload.

    :param request: the request headers, by lowercase name.
    :raises BadRequest: a key or value is invalid, or a limit is exceeded.
    """
    start = len(_METADATA_PREFIX)
    metadata = {name[start:]: value for name, value in request.items() if name.startswith(_METADATA_PREFIX)}
    return user_attributes.to_headers(_parse_tags(request.get(_TAGS, "")), metadata)


def _parse_tags(text: str) -> dict[str, str]:
    pairs = [pair.partition("=") for pair in text.split("&") if pair]
    try:
        tags = {_decode(key): _decode(value) for key, _, value in pairs}
    except UnicodeError:
        raise BadRequest(f"{TAGS} must be percent-encoded UTF-8, such as status=new&city=K%C3%B6ln") from None
    if len(tags) < len(pairs):
        raise BadRequest(f"{TAGS} has the same key twice")
    return tags


def _decode(text: str) -> str:
    return unquote_to_bytes(text.replace("+", " ").encode("latin-1")).decode()


def for_response(stored: Mapping[str, str]) -> dict[str, str]:
    """Return the response headers for the tags and user metadata among a file's stored headers."""
    headers = {METADATA_PREFIX + key: value for key, value in user_attributes.metadata_in(stored).items()}
    tags = user_attributes.tags_in(stored)
    return headers | {TAGS: user_attributes.encode_tags(tags)} if tags else headers
