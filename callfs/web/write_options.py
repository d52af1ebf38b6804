"""
The headers that modify a write: their declarations, how each front end treats them, and their only parser.

Every kind of write request must classify every option, or this module cannot be imported. An option may be ignored
only if clients send it unasked or with every request, and if that loses, exposes and overwrites nothing.
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from itertools import starmap
from typing import Annotated, Literal, get_args

from msgspec import Meta
from msgspec.structs import replace

from callfs.errors import BadRequest, FileNotFound, PayloadTooLarge, PermissionDenied
from callfs.fs.session import Session
from callfs.fs.write.spec import MAX_COLLECTED_BYTES, Coding, ExpectedDigest, Source, WriteSpec
from callfs.model import MAX_SHARDS, Preconditions
from callfs.runtime.quantities import size_text
from callfs.sharing import Intent
from callfs.web.bodies import reject_form
from callfs.web.messages import Request
from callfs.web.parameters import parse_boolean, parse_integer
from callfs.web.query import Parameter
from callfs.web.semantics import conditional, digests
from callfs.web.semantics.dates import parse_rfc3339, parse_unix_time
from callfs.web.semantics.representation import STORED_HEADERS, content_type_to_store, stored_headers

Options = tuple[Parameter, ...]
_Backend = Literal["localfs", "s3"]
_Shards = Annotated[int, Meta(ge=1, le=MAX_SHARDS)]

ETAGS = (
    Parameter("If-Match", "Proceed only if the entity tag is one of these; * matches any."),
    Parameter("If-None-Match", "Proceed only if the entity tag is none of these; * requires a new path."),
)
DATE = (Parameter("If-Unmodified-Since", "Proceed only if there has been no change since this HTTP date."),)
LOCK_TOKENS = (Parameter("If", "The tokens of WebDAV locks that the sender holds, and optionally an entity tag."),)
LEASES = (
    Parameter(
        "X-CallFS-Lock",
        "The comma-separated IDs of locks from /v1/locks, on any paths. 412 unless the sender still holds all.",
    ),
)
ROUTES_WITH_LEASES = ("/v1/files/", "/v1/uploads", "/v1/copies", "/v1/locks/", "/dav/")
"""The starts of the patterns whose changes honor :data:`LEASES`. All other routes refuse it."""
IF_PRIVATE = (
    Parameter(
        "X-CallFS-If-Private",
        "The percent-encoded path of an ancestor. 412 unless it is still a private directory.",
    ),
)
IF_DIRECTORY = (
    Parameter(
        "X-CallFS-If-Directory",
        "The percent-encoded path of an ancestor. 412 unless it is still a directory.",
    ),
)
IF_READABLE = (
    Parameter(
        "X-CallFS-If-Readable",
        "412 unless the caller can read the entry that is deleted or moved.",
        Literal["true"],
    ),
)
DIGESTS = (
    Parameter("Content-Digest", "A digest of the body to verify: sha-256=:base64: or sha-512=:base64: (RFC 9530)."),
    Parameter("Repr-Digest", "Treated the same as Content-Digest."),
    Parameter("OC-Checksum", "A digest of the body to verify, as ownCloud clients send it: SHA1:hex."),
)
MD5 = (Parameter("Content-MD5", "The base64-encoded MD5 of the body, which the server verifies."),)
LENGTH = (Parameter("X-Expected-Entity-Length", "The size of a chunked body, which the server verifies.", int),)
RANGE = (Parameter("Content-Range", "The part of the file that the body contains."),)
TYPE = (Parameter("Content-Type", "The media type, which is stored and sent with every download."),)
STORED = tuple(Parameter(name, "Stored, and sent with every download.") for name in STORED_HEADERS)
TAGS = (
    Parameter("X-CallFS-Tags", "Tags, as a query string. X-CallFS-Meta-* headers set user metadata."),
    Parameter("X-CallFS-Meta-", "The prefix of the headers that set user metadata."),
)
MODE = (
    Parameter(
        "X-CallFS-Create-Mode", "The mode of a new file or directory, such as 0600. An existing one keeps it."
    ),
)
READERS = (
    Parameter(
        "X-CallFS-Readers",
        "Who should read the result: keep, private, local (not for copies) or source (only for copies). "
        "The response repeats the header with directory, private, or closed if an existing file became private.",
    ),
)
MTIME = (
    Parameter(
        "X-CallFS-Set-MTime",
        "The modification time of the written file, in RFC 3339. The response confirms it in X-CallFS-MTime.",
    ),
)
OC_MTIME = (Parameter("X-OC-Mtime", "The modification time in seconds since 1970, as ownCloud clients send it."),)
PLACEMENT = (
    Parameter("X-CallFS-Backend", "Overrides the backend parameter.", _Backend),
    Parameter("X-CallFS-Erasure", "Overrides the erasure parameter.", bool),
    Parameter("X-CallFS-Erasure-Data-Shards", "Overrides the data_shards parameter.", _Shards),
    Parameter("X-CallFS-Erasure-Parity-Shards", "Overrides the parity_shards parameter.", _Shards),
    Parameter("X-CallFS-Erasure-Instances", "Overrides the instances parameter."),
)
PLACEMENT_PARAMETERS = (
    Parameter("backend", "The backend that stores the new file's content.", _Backend),
    Parameter("erasure", "Store the file with erasure coding; 400 if the server does not support it.", bool),
    Parameter("data_shards", "The number of data shards of an erasure-coded file.", _Shards),
    Parameter("parity_shards", "The number of parity shards of an erasure-coded file.", _Shards),
    Parameter("instances", "A comma-separated list of the nodes that store the shards."),
)
"""The query parameters that correspond to :data:`PLACEMENT`, in the same order."""

IF_ANCESTOR = IF_PRIVATE + IF_DIRECTORY
CONDITIONS = ETAGS + DATE + LOCK_TOKENS + LEASES
CHECKS = DIGESTS + MD5 + LENGTH
_ATTRIBUTES = TYPE + STORED + TAGS + MODE + READERS + MTIME + OC_MTIME
ALL = CONDITIONS + IF_ANCESTOR + IF_READABLE + CHECKS + RANGE + _ATTRIBUTES + PLACEMENT


_ANCESTOR_HEADERS = frozenset(option.name.lower() for option in IF_ANCESTOR)
_METADATA_PREFIX = "x-callfs-meta-"
_PLACEMENT_NAMES = {
    header.name.lower(): parameter.name for header, parameter in zip(PLACEMENT, PLACEMENT_PARAMETERS, strict=True)
}
_RANGE_START = re.compile(r"[^0-9]*0*([0-9]{1,20})-")
_RANGE_FROM_ZERO = re.compile(r"[^0-9]*0+-([0-9]{1,20})/([0-9]{1,20})")
_NO_REMOVAL = {"it applies only when REST or WebDAV deletes or moves an entry": IF_READABLE}
_NO_LEASES = "only the changes of files through REST, tus, WebSockets and WebDAV can depend on a lock"
_MODE = re.compile(r"[0-7]{3,4}")
_NOTHING: Mapping[str, Options] = frozendict()
_NO_PARAMETERS: Mapping[str, str] = frozendict()
_DEFAULTS = WriteSpec()


class WriteOptions:
    """
    The treatment of each option by one kind of request.

    :param honors: the options that :meth:`parse` and :meth:`read` turn into a specification.
    :param native: the options that the protocol defines itself. Its front end honors or refuses them.
    :param refuses: the options that get 400, by the advice that the error gives. :data:`IF_READABLE` always does.
    :param ignores: the options that have no effect, by the reason why that is harmless.
    :param is_copy: whether the content comes from another file on the server.
    """

    def __init__(
        self,
        *,
        honors: Options = (),
        native: Options = (),
        refuses: Mapping[str, Options] = _NOTHING,
        ignores: Mapping[str, Options] = _NOTHING,
        is_copy: bool = False,
    ) -> None:
        self._intents = (Intent.KEEP, Intent.PRIVATE, Intent.SOURCE if is_copy else Intent.LOCAL)
        refuses = {**refuses, **_NO_REMOVAL}
        classified = [each.name for part in (honors, native, *refuses.values(), *ignores.values()) for each in part]
        if sorted(classified) != sorted(option.name for option in ALL):
            wrong = {option.name for option in ALL if classified.count(option.name) != 1}
            raise ValueError(f"classify each write option exactly once: {', '.join(sorted(wrong))}")
        self.honors, self.native, self.refuses, self.ignores = honors, native, refuses, ignores
        self._refusals = {
            option.name.lower(): f"{option.name.replace('Meta-', 'Meta-*')} isn't supported here: {advice}"
            for advice, options in refuses.items()
            for option in options
        }
        self._refused_parameters = {
            _PLACEMENT_NAMES[option.name.lower()]: advice
            for advice, options in refuses.items()
            for option in options
            if option in PLACEMENT
        }
        self._names = frozenset((*self._refusals, *(option.name.lower() for option in honors)))

    def parse(self, headers: Mapping[str, str], parameters: Mapping[str, str] = _NO_PARAMETERS) -> WriteSpec:
        """
        Return the specification that a request's options describe, except for those that need a lookup.

        :param headers: the request headers, by lowercase name.
        :raises BadRequest: an option is invalid or refused.
        """
        if "range" in headers and "content-range" in self._refusals and _is_part_by_range(headers):
            raise BadRequest("Range declares a part of a file, which cannot be written; send the whole file")
        given = {name: headers[name] for name in self._names.intersection(headers)}
        if _METADATA_PREFIX in self._names and _METADATA_PREFIX in "".join(headers):  # much faster than a loop
            given |= {name: value for name, value in headers.items() if name.startswith(_METADATA_PREFIX)}
        if not given and not parameters:
            return _DEFAULTS
        for name, value in given.items():
            refusal = self._refusals.get(_METADATA_PREFIX if name.startswith(_METADATA_PREFIX) else name)
            if refusal is not None and value.strip():
                raise BadRequest(refusal)
        for name in parameters:
            if name in self._refused_parameters:
                raise BadRequest(f"the parameter {name} isn't supported here: {self._refused_parameters[name]}")
        spec = _specification(given, parameters if PLACEMENT[0] in self.honors else _NO_PARAMETERS)
        if "x-callfs-readers" not in given or READERS[0] not in self.honors:
            return spec
        return replace(spec, readers=parse_intent(given, self._intents))

    async def read(
        self, request: Request, session: Session, path: str, conditions: Preconditions | None = None
    ) -> WriteSpec:
        """
        Like :meth:`parse`, but also evaluate the conditions that refer to the current state of ``path``.

        :param conditions: the preconditions, if they are native to the protocol.
        :raises callfs.errors.PreconditionFailed: see :func:`callfs.fs.access.confine`.
        """
        spec = self.parse(request.headers, request.parameters)
        conditions = conditions or spec.preconditions
        if spec.preconditions.if_unmodified_since is not None:
            with suppress(FileNotFound, PermissionDenied):
                conditions = conditional.resolve_date(conditions, await session.stat(path))
        if not _ANCESTOR_HEADERS.isdisjoint(request.headers) and IF_PRIVATE[0] in self.honors:
            conditions = await confine(request, session, path, conditions)
        return spec if conditions is spec.preconditions else replace(spec, preconditions=conditions)


_WHOLE_FILE = {"send the whole file": RANGE}  # RFC 9110, section 14.5: a part must not be stored as the whole
_OWNCLOUD = {"it belongs to ownCloud's dialect of WebDAV": OC_MTIME}
_ON_EVERY_REQUEST = "rclone's --header and davfs2's add_header send these with every request, for the files' sake"
_NO_BODY = {"they describe the request's own body, which is not the file": CHECKS}

FILE = WriteOptions(
    honors=CONDITIONS + IF_ANCESTOR + CHECKS + TYPE + STORED + TAGS + MODE + READERS + MTIME + PLACEMENT,
    refuses=_WHOLE_FILE,
    ignores=_OWNCLOUD,
)
COPY = WriteOptions(
    is_copy=True,
    honors=CONDITIONS + IF_ANCESTOR + READERS + PLACEMENT,
    refuses={
        "a copy has the whole content of its source": RANGE,
        "a copy has the tags and user metadata of its source; change them with PATCH": TAGS,
        "a copy can't be given a mode or modification time; change them with PATCH": MODE + MTIME,
    },
    ignores=_NO_BODY | _OWNCLOUD | {"a copy has those of its source, and clients send them unasked": TYPE + STORED},
)
DIRECTORY = WriteOptions(
    honors=CONDITIONS + IF_ANCESTOR + MODE + READERS,
    refuses={"a directory can't have tags or user metadata": TAGS, "it applies only to files": MTIME},
    ignores=_NO_BODY | _OWNCLOUD | {"a directory has no content": RANGE + TYPE + STORED + PLACEMENT},
)
TUS = WriteOptions(
    honors=CONDITIONS + IF_ANCESTOR + DIGESTS + MD5 + TAGS + MODE + READERS + MTIME + PLACEMENT,
    refuses={"declare the size in Upload-Length, and send parts with Upload-Offset": RANGE},
    ignores=_OWNCLOUD
    | {"they describe the request, not the file; tus has its own headers": LENGTH + TYPE + STORED},
)
LINK = WriteOptions(
    honors=ETAGS + DATE + CHECKS + TYPE,
    refuses=_WHOLE_FILE
    | {
        "the link's directory decides who can read an upload": IF_ANCESTOR + MODE + READERS,
        "an anonymous sender cannot choose it": TAGS + MTIME + PLACEMENT,
        _NO_LEASES: LEASES,
    },
    ignores=_OWNCLOUD
    | {
        "an anonymous sender must not choose these, and clients send them unasked": STORED,
        "an anonymous sender holds no locks, so a locked directory refuses the write": LOCK_TOKENS,
    },
)
WEBSOCKET = WriteOptions(
    honors=CONDITIONS + IF_ANCESTOR + CHECKS + TAGS + MODE + READERS + MTIME + PLACEMENT,
    refuses=_WHOLE_FILE,
    ignores=_OWNCLOUD | {"they describe the handshake, to which browsers add Cache-Control": TYPE + STORED},
)
WEBDAV_FILE = WriteOptions(
    honors=IF_ANCESTOR + CHECKS + TYPE + STORED + TAGS + MODE + READERS + MTIME + OC_MTIME + PLACEMENT,
    native=CONDITIONS,
    refuses=_WHOLE_FILE,
)
WEBDAV_DIRECTORY = WriteOptions(
    honors=IF_ANCESTOR + MODE + READERS + MTIME + OC_MTIME,
    native=CONDITIONS,
    ignores=_NO_BODY | {"a directory has no content": RANGE + TYPE + STORED, _ON_EVERY_REQUEST: TAGS + PLACEMENT},
)
WEBDAV_COPY = WriteOptions(
    is_copy=True,
    honors=READERS + MTIME + OC_MTIME,
    native=CONDITIONS,
    refuses={
        "a copy has the whole content of its source": RANGE,
        "copy with copy_from instead": IF_ANCESTOR,
        "a copy has the tags and user metadata of its source; change them with PATCH": TAGS,
        "a copy can't be given a mode; to make it private, send X-CallFS-Readers: private": MODE,
    },
    ignores=_NO_BODY
    | {
        "a copy has those of its source, and clients send them unasked": TYPE + STORED,
        _ON_EVERY_REQUEST: PLACEMENT,
    },
)
BACKGROUND_COPY = WriteOptions(
    is_copy=True,
    honors=READERS + LEASES,
    refuses={
        "a copy of several entries has no conditions; copy one file with copy_from": ETAGS
        + DATE
        + LOCK_TOKENS
        + IF_ANCESTOR,
        "a copy has the content and attributes of its source": RANGE + TAGS + MODE + MTIME,
        "the policy of its directory places a copy": PLACEMENT,
    },
    ignores=_NO_BODY | _OWNCLOUD | {"they describe the request, not the files": TYPE + STORED},
)
_S3_REFUSES: dict[str, Options] = {
    **_WHOLE_FILE,
    "the bucket decides who can read an object": IF_ANCESTOR + MODE + READERS,
    "use x-amz-tagging and x-amz-meta-* instead": TAGS,
    "an object gets the time of its upload": MTIME,
    "the policy of its directory places an object": PLACEMENT,
    _NO_LEASES: LEASES,
}
_S3_IGNORES: dict[str, Options] = {
    **_OWNCLOUD,
    "S3 clients hold no locks, so a locked file refuses the write": LOCK_TOKENS,
}
S3_OBJECT = WriteOptions(
    honors=DIGESTS + LENGTH, native=ETAGS + DATE + MD5 + TYPE + STORED, refuses=_S3_REFUSES, ignores=_S3_IGNORES
)
S3_WITHOUT_BODY = WriteOptions(
    native=ETAGS + DATE + TYPE + STORED, refuses=_S3_REFUSES, ignores=_S3_IGNORES | _NO_BODY
)
"""Copies, and the requests that create and complete a multipart upload."""
S3_FORM = WriteOptions(
    refuses=_S3_REFUSES | {"send the condition as a field of the form": ETAGS + DATE},
    ignores=_S3_IGNORES | {"they describe the form; the file's own are among its fields": CHECKS + TYPE + STORED},
)


def _specification(given: Mapping[str, str], parameters: Mapping[str, str]) -> WriteSpec:
    """Parse the honored options. A header takes precedence over the equivalent query parameter."""
    if len(given) == 1 and "content-type" in given and not parameters:  # most writes have no other option
        return WriteSpec(content_type=content_type_to_store(given["content-type"]))
    placement = {
        **parameters,
        **{name: given[key].strip() for key, name in _PLACEMENT_NAMES.items() if key in given},
    }
    if (backend := placement.get("backend")) not in (None, *get_args(_Backend)):
        raise BadRequest(f"unknown backend; the valid backends are {', '.join(get_args(_Backend))}")
    length, mode = given.get("x-expected-entity-length"), given.get("x-callfs-create-mode")
    mtime = parse_mtime(given["x-callfs-set-mtime"], MTIME[0].name) if "x-callfs-set-mtime" in given else None
    owncloud_mtime = parse_unix_time(given["x-oc-mtime"]) if "x-oc-mtime" in given else None
    return WriteSpec(
        preconditions=conditional.write_preconditions(given),
        size=None if length is None else parse_integer(LENGTH[0].name, length, 0, (1 << 63) - 1),
        digests=tuple(starmap(ExpectedDigest, digests.expected_digests(given))),
        content_type=content_type_to_store(given.get("content-type")),
        headers=stored_headers(given),
        stores_checksums="oc-checksum" in given,
        mode=None if mode is None else parse_mode(mode, MODE[0].name),
        mtime=mtime if owncloud_mtime is None else owncloud_mtime,
        backend=backend,
        coding=_coding(placement) if placement else None,
    )


def _coding(options: Mapping[str, str]) -> Coding | None:
    erasure, instances = options.get("erasure"), options.get("instances")
    is_wanted = parse_boolean("erasure", erasure, default=True)
    data_shards, parity_shards = (
        parse_integer(name, options[name], 1, MAX_SHARDS) if name in options else None
        for name in ("data_shards", "parity_shards")
    )
    if (data_shards, parity_shards, instances) == (None, None, None):
        return None if erasure is None else Coding(wanted=is_wanted)
    if not is_wanted:
        raise BadRequest("erasure=false cannot be combined with other erasure coding options")
    node_ids = () if instances is None else tuple(name.strip() for name in instances.split(","))
    return Coding(data_shards=data_shards, parity_shards=parity_shards, instances=node_ids)


def parse_intent(
    headers: Mapping[str, str], allowed: tuple[Intent, ...] = (Intent.KEEP, Intent.PRIVATE)
) -> Intent | None:
    """Parse ``X-CallFS-Readers``, or raise :class:`BadRequest`. The default suits a move or a lock."""
    if "x-callfs-readers" not in headers:
        return None
    if (intent := headers["x-callfs-readers"].strip()) not in allowed:
        raise BadRequest(f"X-CallFS-Readers must be one of {', '.join(allowed)} in this request")
    return Intent(intent)


def parse_mode(text: str, field: str = "mode") -> int:
    """Parse an octal mode, or raise :class:`BadRequest`."""
    if _MODE.fullmatch(text) is None:
        raise BadRequest(f'{field} must be a string of three or four octal digits, for example "0644"')
    return int(text, 8)


def parse_mtime(text: str, field: str = "mtime") -> int:
    """Parse a modification time, or raise :class:`BadRequest`."""
    timestamp = parse_rfc3339(text)
    if timestamp is None:
        raise BadRequest(f'{field} must be an RFC 3339 date and time, for example "2026-01-31T08:15:00Z"')
    return timestamp


async def confine(request: Request, session: Session, path: str, conditions: Preconditions) -> Preconditions:
    """Add the conditions of :data:`IF_ANCESTOR`, if any, for an entry that will be at ``path``."""
    required = [
        (conditional.required_ancestor(request.headers, option.name, path), option in IF_PRIVATE)
        for option in IF_ANCESTOR
        if option.name.lower() in request.headers
    ]
    # The commit checks only the last directory. That is the inner one, which moves with the outer one.
    for directory, is_private in sorted(required):
        conditions = await session.confine(path, directory, conditions, is_private)
    return conditions


def with_readable(headers: Mapping[str, str], conditions: Preconditions) -> Preconditions:
    """Add the condition of ``X-CallFS-If-Readable``, if any, for a deletion or the source of a move."""
    if "x-callfs-if-readable" not in headers:
        return conditions
    if headers["x-callfs-if-readable"].strip() != "true":
        raise BadRequest("X-CallFS-If-Readable must be true; omit it for no condition")
    return replace(conditions, if_readable=True)


def refuse_readable(headers: Mapping[str, str]) -> None:
    """Refuse ``X-CallFS-If-Readable`` in a request that has no :class:`WriteOptions` and cannot honor it."""
    if "x-callfs-if-readable" in headers:
        raise BadRequest(f"X-CallFS-If-Readable isn't supported here: {next(iter(_NO_REMOVAL))}")


def refuse_leases(headers: Mapping[str, str]) -> None:
    """Refuse ``X-CallFS-Lock`` in a request that has no :class:`WriteOptions` and cannot honor it."""
    if "x-callfs-lock" in headers:
        raise BadRequest(f"X-CallFS-Lock isn't supported here: {_NO_LEASES}")


def range_start(headers: Mapping[str, str]) -> int | None:
    """Return the offset that ``Content-Range`` declares for a body that is legitimately a part of a file."""
    found = _RANGE_START.match(headers.get("content-range", ""))
    return None if found is None else int(found[1])


def _is_part_by_range(headers: Mapping[str, str]) -> bool:
    """Return whether ``Range`` declares a part in place of ``Content-Range``, as it does when lftp resumes."""
    if "content-range" in headers:
        return False
    if found := _RANGE_FROM_ZERO.match(headers["range"]):
        return int(found[1]) + 1 < int(found[2])
    found = _RANGE_START.match(headers["range"])
    return found is not None and int(found[1]) > 0


def source_of(request: Request, max_bytes: int) -> Source:
    """Return a request's body as the content of a file, unless it is a form or is declared to be too large."""
    reject_form(request)
    body = request.body
    if body.declared_length is not None and body.declared_length > max_bytes:
        raise PayloadTooLarge(f"the body exceeds the limit of {size_text(max_bytes)}")
    buffered = body.read_if_buffered(MAX_COLLECTED_BYTES)
    if buffered is not None:
        return Source(buffered, max_bytes, body.declared_length, may_collect=True)
    return Source(aiter(body), max_bytes, body.declared_length, may_collect="expect" not in request.headers)
