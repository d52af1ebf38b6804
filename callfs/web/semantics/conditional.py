"""
Evaluation of conditional requests (RFC 9110, section 13), for cache validation and write preconditions.

CallFS entity tags are always strong. Strong comparison is therefore string equality, and weak comparison is
equality after removing a leading ``W/``. A malformed list of entity tags never permits a write: it is either
rejected or treated as a tag that matches nothing.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Mapping

from callfs.errors import BadRequest, PreconditionFailed
from callfs.model import NO_PRECONDITIONS, Preconditions
from callfs.web.semantics.dates import parse_http_date, whole_seconds

ANY = ("*",)

_ENTITY_TAG = re.compile(r'(?:W/)?"[\x21\x23-\x7e\x80-\U0010ffff]*"')
_CONDITIONS = frozenset(("if-match", "if-none-match", "if-modified-since", "if-unmodified-since"))
_LOCK_TOKEN = re.compile(r"\burn:uuid:[0-9a-f-]{36}\b")
_SEPARATOR = re.compile(r"[ \t]*,[ \t,]*")


class ReadOutcome(enum.Enum):
    """The outcome of a conditional GET or HEAD."""

    SEND = enum.auto()
    NOT_MODIFIED = enum.auto()


def entity_tags(header: str) -> tuple[str, ...] | None:
    """
    Parse a list of entity tags, keeping their quotes and any ``W/`` prefix. ``*`` yields ``("*",)``.

    :return: ``None`` if the header is malformed.
    """
    text = header.strip(" \t,")
    if text == "*":
        return ANY
    tags: list[str] = []
    position = 0
    while position < len(text):
        match = _ENTITY_TAG.match(text, position)
        if match is None:
            return None
        tags.append(match[0])
        position = match.end()
        if position < len(text):
            separator = _SEPARATOR.match(text, position)
            if separator is None:
                return None
            position = separator.end()
    return tuple(tags) or None


def write_preconditions(headers: Mapping[str, str]) -> Preconditions:
    """
    Parse the preconditions of a mutating request.

    :param headers: the request headers, by lowercase name.
    :raises BadRequest: ``If-None-Match`` is malformed. Ignoring it would let the request overwrite a file.
    """
    if _CONDITIONS.isdisjoint(headers) and "if" not in headers:
        return NO_PRECONDITIONS
    if_match = headers.get("if-match")
    if_none_match = headers.get("if-none-match")
    if_unmodified_since = headers.get("if-unmodified-since")
    excluded_tags = None
    if if_none_match is not None:
        excluded_tags = entity_tags(if_none_match)
        if excluded_tags is None:
            raise BadRequest('If-None-Match must be * or a list of entity tags in double quotes, such as "abc"')
    return Preconditions(
        lock_tokens=lock_tokens(headers),
        if_match=None if if_match is None else entity_tags(if_match) or (if_match,),
        if_none_match=None if excluded_tags is None else tuple(_strip_weak_prefix(tag) for tag in excluded_tags),
        # RFC 9110, section 13.1.4: ignore this header if If-Match is present or the date is invalid.
        if_unmodified_since=None
        if if_match is not None or if_unmodified_since is None
        else parse_http_date(if_unmodified_since),
    )


def lock_tokens(headers: Mapping[str, str]) -> tuple[str, ...]:
    """Return the lock tokens submitted in the ``If`` header (RFC 4918, section 10.4)."""
    return tuple(_LOCK_TOKEN.findall(headers["if"])) if "if" in headers else ()


def is_conditional(headers: Mapping[str, str]) -> bool:
    """
    Return whether a GET request is conditional.

    :param headers: the request headers, by lowercase name.
    """
    return not _CONDITIONS.isdisjoint(headers)


def evaluate_read(headers: Mapping[str, str], etag: str | None, modified_at: int | None) -> ReadOutcome:
    """
    Evaluate the preconditions of a GET or HEAD for an existing resource (RFC 9110, section 13.2.2).

    :param headers: the request headers, by lowercase name.
    :param etag: the strong entity tag, or ``None`` if there is none.
    :param modified_at: the ``Last-Modified`` timestamp, or ``None`` if there is none.
    :raises PreconditionFailed: ``If-Match`` or ``If-Unmodified-Since`` evaluates to false.
    """
    if not _preconditions_hold(headers, etag, modified_at):
        raise PreconditionFailed("the file has changed: the If-Match or If-Unmodified-Since precondition failed")
    return ReadOutcome.NOT_MODIFIED if _is_not_modified(headers, etag, modified_at) else ReadOutcome.SEND


def _preconditions_hold(headers: Mapping[str, str], etag: str | None, modified_at: int | None) -> bool:
    if (header := headers.get("if-match")) is not None:
        tags = entity_tags(header) or ()
        return tags == ANY or etag in tags
    if (header := headers.get("if-unmodified-since")) is not None and modified_at is not None:
        limit = parse_http_date(header)
        return limit is None or whole_seconds(modified_at) <= limit
    return True


def _is_not_modified(headers: Mapping[str, str], etag: str | None, modified_at: int | None) -> bool:
    if (header := headers.get("if-none-match")) is not None:
        tags = entity_tags(header) or ()
        return tags == ANY or (etag is not None and etag in map(_strip_weak_prefix, tags))
    if (header := headers.get("if-modified-since")) is not None and modified_at is not None:
        limit = parse_http_date(header)
        return limit is not None and whole_seconds(modified_at) <= limit
    return False


def range_applies(headers: Mapping[str, str], etag: str | None, modified_at: int | None) -> bool:
    """
    Return whether ``Range`` applies, given any ``If-Range`` header (RFC 9110, section 13.1.5).

    :param modified_at: see :func:`evaluate_read`. A date matches only if it equals ``Last-Modified`` exactly.
    """
    header = headers.get("if-range")
    if header is None:
        return True
    text = header.strip(" \t")
    if _ENTITY_TAG.fullmatch(text):
        return text == etag
    return modified_at is not None and parse_http_date(text) == whole_seconds(modified_at)


def _strip_weak_prefix(tag: str) -> str:
    return tag.removeprefix("W/")
