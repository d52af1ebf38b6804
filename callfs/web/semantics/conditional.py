"""
Evaluation of conditional requests (RFC 9110, section 13), for cache validation and write preconditions.

CallFS entity tags are always strong. Strong comparison is therefore string equality, and weak comparison is
equality after removing a leading ``W/``. A malformed list of entity tags never permits a write: it is either
rejected or treated as a tag that matches nothing.

``Last-Modified`` is the mtime, which clients can set to any time, so it does not show when the content changed.
Dates are compared with the ctime instead, which also covers a file that was moved over another. The ctime advances
with attribute changes too, so a file also counts as unmodified if the client repeats its exact ``Last-Modified``
and that date identifies the content.
"""

import enum
import re
from collections.abc import Mapping

from msgspec.structs import replace

from callfs import paths
from callfs.errors import BadRequest, PreconditionFailed
from callfs.metadata.decisions.tree.lock_records import TOKEN_PREFIX
from callfs.metadata.storage.stored import written_at
from callfs.model import NO_PRECONDITIONS, Inode, Preconditions
from callfs.web.semantics.dates import parse_http_date, whole_seconds
from callfs.web.semantics.representation import modified_at as last_modified

ANY = ("*",)
MAX_LEASES = 16
"""The number of locks that one request can name."""
_BEFORE_ANY_MTIME = -(1 << 62)

_ENTITY_TAG = re.compile(r'(?:W/)?"[\x21\x23-\x7e\x80-\U0010ffff]*"')
_CONDITIONS = frozenset(("if-match", "if-none-match", "if-modified-since", "if-unmodified-since"))
_LOCK_TOKEN = re.compile(r"\burn:uuid:[0-9a-f-]{36}\b")
_LEASE_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_IF_WITH_ONE_TAG = re.compile(r'\s*\((?:\s*<[^>]*>)*\s*\[("[^"]*")\](?:\s*<[^>]*>)*\s*\)\s*')
_BARE_TAG = re.compile(r"[ \t]*([!#-)+\--~]+)[ \t]*")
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


def write_preconditions(headers: Mapping[str, str], is_if_evaluated: bool = False) -> Preconditions:
    """
    Parse the preconditions of a mutating request.

    :param headers: the request headers, by lowercase name.
    :param is_if_evaluated: whether the caller evaluates the entity tags in the ``If`` header itself.
    :raises BadRequest: ``If-None-Match`` is malformed, or ``If`` has entity tags that cannot be evaluated. Ignoring
        either would let the request overwrite a file.
    """
    if _CONDITIONS.isdisjoint(headers) and "if" not in headers and "x-callfs-lock" not in headers:
        return NO_PRECONDITIONS
    if_match = headers.get("if-match")
    if not is_if_evaluated and "[" in headers.get("if", ""):
        simple = _IF_WITH_ONE_TAG.fullmatch(headers["if"])
        if simple is None or if_match not in (None, simple[1]):
            raise BadRequest('the If header can have only lock tokens and one entity tag here: (<token> ["tag"])')
        if_match = simple[1]
    if_none_match = headers.get("if-none-match")
    if_unmodified_since = headers.get("if-unmodified-since")
    excluded_tags = None
    if if_none_match is not None:
        excluded_tags = entity_tags(if_none_match)
        if excluded_tags is None:
            raise BadRequest('If-None-Match must be * or a list of entity tags in double quotes, such as "abc"')
    return Preconditions(
        lock_tokens=lock_tokens(headers),
        leases=leases(headers),
        if_match=None if if_match is None else entity_tags(if_match) or (if_match,),
        if_none_match=None if excluded_tags is None else tuple(_strip_weak_prefix(tag) for tag in excluded_tags),
        # RFC 9110, section 13.1.4: ignore this header if If-Match is present or the date is invalid.
        if_unmodified_since=None
        if if_match is not None or if_unmodified_since is None
        else parse_http_date(if_unmodified_since),
    )


def required_ancestor(headers: Mapping[str, str], name: str, path: str) -> str:
    """
    Return the directory that a header such as ``X-CallFS-If-Private`` requires for ``path`` to be written.

    :raises BadRequest: it is not an ancestor of ``path``.
    """
    value = headers[name.lower()]
    if value.isascii() and value.startswith("/"):
        directory, _ = paths.from_url(value.encode())
        if directory in paths.ancestors(path):
            return directory
    raise BadRequest(f"{name} must be the percent-encoded path of a directory above the written entry")


def resolve_date(given: Preconditions, inode: Inode | None) -> Preconditions:
    """Evaluate ``If-Unmodified-Since`` for a file in advance, because commands compare it only with the mtime."""
    if given.if_unmodified_since is None or inode is None or inode.etag is None:
        return given
    if _is_unmodified(given.if_unmodified_since, last_modified(inode), inode.ctime):
        return replace(given, if_match=(inode.etag,), if_unmodified_since=None)
    # The command reports the failure, because its other errors take precedence (RFC 9110, section 13.2.1).
    return replace(given, if_unmodified_since=_BEFORE_ANY_MTIME)


def identifying_date(inode: Inode) -> int | None:
    """Return a file's ``Last-Modified``, or ``None`` if its earlier content may have had the same date."""
    was_replaced_and_backdated = inode.blob is not None and written_at(inode) > max(inode.mtime, inode.created_at)
    return None if was_replaced_and_backdated else last_modified(inode)


def with_quoted_tags(headers: Mapping[str, str]) -> Mapping[str, str]:
    """Return the headers with quotes added to an entity tag that lacks them, as Joplin's does."""
    bare = {
        name: f'"{match[1]}"'
        for name in ("if-match", "if-none-match")
        if name in headers and (match := _BARE_TAG.fullmatch(headers[name]))
    }
    return {**headers, **bare} if bare else headers


def lock_tokens(headers: Mapping[str, str]) -> tuple[str, ...]:
    """Return the lock tokens submitted in the ``If`` header (RFC 4918, section 10.4)."""
    return tuple(_LOCK_TOKEN.findall(headers["if"])) if "if" in headers else ()


def leases(headers: Mapping[str, str]) -> tuple[str, ...]:
    """
    Return the tokens of the locks in ``X-CallFS-Lock``.

    :raises BadRequest: the header is malformed. An empty one usually comes from an unset shell variable.
    """
    if "x-callfs-lock" not in headers:
        return ()
    ids = headers["x-callfs-lock"].split(",")
    if len(ids) > MAX_LEASES:
        raise BadRequest(f"X-CallFS-Lock can name at most {MAX_LEASES} locks")
    return tuple(dict.fromkeys(lease_token(each, "each item of X-CallFS-Lock") for each in ids))


def lease_token(text: str, field: str) -> str:
    """Return the token for the ID of a lock, or raise :class:`BadRequest`."""
    lock_id = text.strip(" \t").lower()
    if _LEASE_ID.fullmatch(lock_id) is None:
        raise BadRequest(f"{field} must be the ID of a lock, which is a UUID")
    return TOKEN_PREFIX + lock_id


def is_conditional(headers: Mapping[str, str]) -> bool:
    """
    Return whether a GET request is conditional.

    :param headers: the request headers, by lowercase name.
    """
    return not _CONDITIONS.isdisjoint(headers)


def evaluate_read(
    headers: Mapping[str, str],
    etag: str | None,
    modified_at: int | None,
    changed_at: int | None = None,
    is_ambiguous: bool = False,
) -> ReadOutcome:
    """
    Evaluate the preconditions of a GET or HEAD for an existing resource (RFC 9110, section 13.2.2).

    :param headers: the request headers, by lowercase name.
    :param etag: the strong entity tag, or ``None`` if there is none.
    :param modified_at: the ``Last-Modified`` timestamp, or ``None`` if there is none.
    :param changed_at: the ctime. The default is ``modified_at``. Without either, dates are ignored.
    :param is_ambiguous: whether earlier content may have had the same ``Last-Modified``. That date then never
        causes a 304. It still meets ``If-Unmodified-Since``, which could otherwise never be satisfied.
    :raises PreconditionFailed: ``If-Match`` or ``If-Unmodified-Since`` evaluates to false.
    """
    changed_at = modified_at if changed_at is None else changed_at

    def unmodified_since(name: str, own_date: int | None) -> bool | None:
        date = parse_http_date(headers.get(name, ""))
        return None if date is None or changed_at is None else _is_unmodified(date, own_date, changed_at)

    if (header := headers.get("if-match")) is not None:
        tags = entity_tags(header) or ()
        holds = tags == ANY or etag in tags
    else:
        holds = unmodified_since("if-unmodified-since", modified_at) is not False
    if not holds:
        raise PreconditionFailed("the file has changed: the If-Match or If-Unmodified-Since precondition failed")
    if (header := headers.get("if-none-match")) is not None:
        tags = entity_tags(header) or ()
        is_current = tags == ANY or (etag is not None and etag in map(_strip_weak_prefix, tags))
    else:
        is_current = unmodified_since("if-modified-since", None if is_ambiguous else modified_at) is True
    return ReadOutcome.NOT_MODIFIED if is_current else ReadOutcome.SEND


def _is_unmodified(date: int, modified_at: int | None, changed_at: int) -> bool:
    return whole_seconds(changed_at) <= date or (modified_at is not None and whole_seconds(modified_at) == date)


def range_applies(headers: Mapping[str, str], etag: str | None, modified_at: int | None) -> bool:
    """
    Return whether ``Range`` applies, given any ``If-Range`` header (RFC 9110, section 13.1.5).

    :param modified_at: the :func:`identifying_date`, or ``None`` if there is none. Only an equal date matches.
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
