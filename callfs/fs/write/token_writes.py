"""The limits of a token, applied to the options of a write."""

from __future__ import annotations

from msgspec.structs import replace

from callfs.errors import Conflict, UnsupportedMediaType
from callfs.fs.write.spec import WriteSpec
from callfs.tokens import TokenLimits

_ANY = ("*",)


def restrict_to_token(token: TokenLimits, spec: WriteSpec) -> WriteSpec:
    """
    Return the options of a write with a token. The caller checks the path and limits the size.

    A missing operation becomes a precondition, so that the command enforces it atomically.

    :raises callfs.errors.CallFSError: the token does not permit the write.
    """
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
    )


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
