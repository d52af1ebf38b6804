"""Search below a directory, ``/v1/search/{path}``."""

from typing import Annotated, Literal

from klein import Klein
from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import asdict, replace

from callfs.errors import BadRequest
from callfs.fs.filesystem import Filesystem
from callfs.fs.search import Criteria
from callfs.metadata import user_attributes
from callfs.metadata.name_patterns import parse_name_pattern, terms_in, words_in
from callfs.model import Inode, InodeType, Principal
from callfs.paths import MAX_SEGMENT_BYTES
from callfs.permissions import may_read_entry
from callfs.web.messages import Request
from callfs.web.parameters import parse_time
from callfs.web.query import Parameter
from callfs.web.rest.files.cursors import CURSOR, DEFAULT_LIMIT, LIMIT, next_cursor, position
from callfs.web.rest.files.directories import ACTIONS
from callfs.web.routing import Operation, route
from callfs.web.schemas import Cursor
from callfs.web.semantics.representation import Entry, entry

_Size = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
_MAX_TERMS = 32
_QUERY = Parameter(
    "query",
    "Words and quoted phrases that the path must all contain, at least one of them in the name. "
    "Case, accents and order are ignored.",
)
_WORDS = Parameter("words", "Words that the name must all contain. Case, accents and order are ignored.")
_NAME = Parameter("name", "A pattern for the whole name, with {a,b}, [...], * and ?. Case is ignored.")
_IGNORE_ACCENTS = Parameter("ignore_accents", "Whether name also ignores accents.", bool)
_TYPE = Parameter("type", "The type of the entries.", Literal["file", "directory"])
_MIN_SIZE = Parameter("min_size", "Only files of at least this many bytes.", _Size)
_MAX_SIZE = Parameter("max_size", "Only files of at most this many bytes.", _Size)
_AFTER = Parameter("modified_after", "Only entries modified at or after this RFC 3339 time or UTC date.")
_BEFORE = Parameter("modified_before", "Only entries modified before this RFC 3339 time or UTC date.")
_TAG = Parameter("tag", "Only files with all of these comma-separated tags, each as KEY or KEY=VALUE.")
_FILTERS = (_QUERY, _WORDS, _NAME, _IGNORE_ACCENTS, _TYPE, _MIN_SIZE, _MAX_SIZE, _AFTER, _BEFORE, _TAG)
PARAMETERS = (*_FILTERS, ACTIONS, LIMIT, CURSOR)
_NAMES = [parameter.name for parameter in PARAMETERS]


class _Match(Entry, frozen=True, kw_only=True):
    tags: dict[str, str]
    metadata: dict[str, str]


class SearchPage(Struct):
    """
    One page of matches.

    :param count: the number of items in this page.
    :param next_cursor: present until the whole tree has been examined.
    """

    path: str
    count: int
    items: list[_Match]
    next_cursor: Cursor | UnsetType = UNSET


class SearchResource:
    """
    The search for files and directories.

    :param instance_id: the ID of this node.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(self, filesystem: Filesystem, instance_id: str) -> None:
        self._filesystem = filesystem
        self._instance_id = instance_id

    @route(router, "/v1/search/{path}", parameters=PARAMETERS, is_listing=True, headers={})
    @Operation("search", "directories", errors=(400, 403, 404))
    async def search(self, request: Request) -> SearchPage:
        """
        Search below a directory by name, size, date and tag.

        A request examines at most 100,000 entries, or 10,000 with Redis. Follow next_cursor even after an empty
        page.

        A word also matches inside a longer one. Words ignore character width and the vowel points of Hebrew and
        Arabic, and treat ß as ss and ø as o. The marks of Japanese, Thai and Indic scripts are not ignored.
        """
        with_actions = ACTIONS.of(request)
        page = await self._filesystem.session(request.principal).search(
            request.path,
            _criteria(request),
            position(request, request.path, recursive=True),
            LIMIT.of(request) or DEFAULT_LIMIT,
        )
        items = [self._item(request.principal, inode) for inode in page.entries]
        if with_actions:
            actions = await self._filesystem.session(request.principal).actions(page)
            items = [replace(item, actions=actions[item.path]) for item in items]
        return SearchPage(request.path, len(items), items, next_cursor(request.path, True, page.after))

    def _item(self, principal: Principal, inode: Inode) -> _Match:
        stored = inode.headers if may_read_entry(principal, inode) else None
        tags, metadata = user_attributes.tags_in(stored), user_attributes.metadata_in(stored)
        return _Match(**asdict(entry(inode, self._instance_id)), tags=tags, metadata=metadata)


def _criteria(request: Request) -> Criteria:
    # Unlike other reads, a search rejects unknown parameters: an ignored filter would match too much.
    for unknown in request.parameters.keys() - _NAMES:
        raise BadRequest(f"a search has no query parameter '{unknown[:64]}'; it takes {', '.join(_NAMES)}")
    name, kind = _NAME.of(request), _TYPE.of(request)
    if name is not None:
        parse_name_pattern(name)
    ignore_accents = bool(_IGNORE_ACCENTS.of(request))
    if ignore_accents and name is None:
        raise BadRequest("ignore_accents applies only to name; add a pattern such as name=*resume*")
    words = _WORDS.of(request)
    if words is not None and (len(words) > MAX_SEGMENT_BYTES or not words_in(words)):
        raise BadRequest(f"words must have at least one word, and at most {MAX_SEGMENT_BYTES} characters")
    query = _QUERY.of(request)
    if query is not None and (len(query) > MAX_SEGMENT_BYTES or not 0 < len(terms_in(query)) <= _MAX_TERMS):
        raise BadRequest(
            f"query must have 1 to {_MAX_TERMS} words or phrases, and at most {MAX_SEGMENT_BYTES} characters"
        )
    return Criteria(
        query=query,
        words=words,
        name=name,
        ignore_accents=ignore_accents,
        type=None if kind is None else InodeType(kind),
        min_size=_MIN_SIZE.of(request),
        max_size=_MAX_SIZE.of(request),
        modified_after=_time(request, _AFTER),
        modified_before=_time(request, _BEFORE),
        tags=_tags(_TAG.of(request)),
    )


def _time(request: Request, parameter: Parameter) -> int | None:
    value = parameter.of(request)
    return None if value is None else parse_time(parameter.name, value)


def _tags(value: str | None) -> list[tuple[str, str | None]]:
    pairs = [] if value is None else [each.partition("=") for each in value.split(",")]
    if len(pairs) > user_attributes.MAX_TAGS or not all(key for key, _, _ in pairs):
        raise BadRequest(f"tag must list 1 to {user_attributes.MAX_TAGS} tags, each as KEY or KEY=VALUE")
    return [(key, wanted if has_value else None) for key, has_value, wanted in pairs]
