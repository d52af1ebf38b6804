"""The limits of a token, applied to the options of a write."""

from msgspec.structs import asdict, replace

from callfs.errors import Conflict, PermissionDenied, UnsupportedMediaType
from callfs.fs.write.spec import WriteSpec
from callfs.model import NO_PRECONDITIONS
from callfs.tokens import TokenLimits

_ANY = ("*",)

_PERMITTED_OPTIONS = ("create_only", "size", "digests", "stores_checksums", "content_type", "mtime", "content_id")
_PERMITTED_CONDITIONS = ("if_match", "if_none_match", "inside", "leases")
_FIXED_FIELDS = {
    name: default
    for name, default in (asdict(WriteSpec()) | asdict(NO_PRECONDITIONS)).items()
    if name not in (*_PERMITTED_OPTIONS, *_PERMITTED_CONDITIONS, "headers", "preconditions")
}
"""The fields of the options and preconditions that must keep their defaults. They include any new field."""
_DEFAULT_HEADER = ("cache-control", "no-cache")
"""Browsers add it when they bypass their cache, and it is the default of every file."""


def restrict_to_token(token: TokenLimits, spec: WriteSpec) -> WriteSpec:
    """
    Return the options of a write with a token. The caller checks the path and limits the size.

    A missing operation becomes a precondition, so that the command enforces it atomically.

    :raises callfs.errors.CallFSError: the token does not permit the write.
    """
    if (option := _forbidden_option(spec)) is not None:
        raise PermissionDenied(f"a token cannot set {option[:64]}")
    if not token.accepts_type(spec.content_type):
        raise UnsupportedMediaType(_describe_types(token, spec.content_type))
    conditions = spec.preconditions
    if "create" not in token.ops:
        if spec.create_only:
            raise Conflict("POST creates a file, but the token can only replace one; use PUT")
        conditions = replace(conditions, if_match=conditions.if_match or _ANY)
    if "replace" not in token.ops and not spec.create_only:
        conditions = replace(conditions, if_none_match=_ANY)
    return replace(spec, preconditions=conditions)


def is_within_token(token: TokenLimits, path: str, spec: WriteSpec, size: int) -> bool:
    """Return whether a token permits everything that a write with these options can do."""
    conditions = spec.preconditions
    may_create, may_replace = token.allows("create", path), token.allows("replace", path)
    return (
        (may_create or (may_replace and conditions.if_match is not None))
        and (may_replace or conditions.if_none_match == _ANY)
        and token.accepts_type(spec.content_type)
        and size <= token.max_size
        and _forbidden_option(spec) is None
    )


def _forbidden_option(spec: WriteSpec) -> str | None:
    """Return the name of a parsed option that no token can set, however the request has spelled it."""
    for header in (spec.headers or {}).items():
        if header != _DEFAULT_HEADER:
            return header[0]
    given = asdict(spec) | asdict(spec.preconditions)
    for name, default in _FIXED_FIELDS.items():
        if given[name] != default:
            return name
    return None


def _describe_types(token: TokenLimits, content_type: str | None) -> str:
    allowed = ", ".join(token.types or ())
    if content_type is None:
        return f"the upload declares no type, but the token allows only {allowed}"
    message = f"the upload has the type {content_type}, but the token allows only {allowed}"
    if "*" in allowed:
        message += (
            "; a wildcard matches only media that browsers display without scripts, so list other types by name"
        )
    return message
