"""Helpers for the msgspec types from which validation and the OpenAPI description are derived."""

import re
from collections.abc import Mapping
from typing import Annotated, Any

from msgspec import Meta, inspect

SCHEMA_REFERENCE = "#/components/schemas/{name}"
OCTET_STREAM = "application/octet-stream"
BYTES: Mapping[str, Any] = {OCTET_STREAM: Annotated[str, Meta(extra_json_schema={"format": "binary"})]}
"""Content of any media type. Client generators support no wildcard."""


def documented(**keywords: Any) -> Meta:
    """
    Return JSON Schema keywords that appear in the description, but that msgspec does not enforce.

    Use it for responses, and for a rule that a lower layer enforces, such as one that follows a permission check.
    """
    return Meta(extra_json_schema=keywords)


def any_of(*structs: type) -> Meta:
    """Describe a value as one of several structs. msgspec supports only unions of tagged structs."""
    options = [{"$ref": SCHEMA_REFERENCE.format(name=each.__name__)} for each in structs]
    return Meta(extra_json_schema={"anyOf": options}, extra={"structs": structs})


DateTime = Annotated[str, documented(format="date-time")]
"""The result of :func:`callfs.web.semantics.dates.rfc3339`."""
Count = Annotated[int, Meta(ge=0)]
Cursor = Annotated[str, documented(pattern="^[A-Za-z0-9_-]+$")]
"""An opaque position in a listing."""
LevelName = Annotated[str, documented(enum=["read", "append", "write", "manage"])]


def parse_docstring(docstring: str | None) -> tuple[list[str], dict[str, str]]:
    """Return the paragraphs of a docstring, and the text of its ``:param`` fields by name."""
    prose, *fields = re.split(r"^\s*:param (\w+):", (docstring or "").replace("``", "`"), flags=re.MULTILINE)
    paragraphs = [" ".join(each.split()) for each in prose.split("\n\n") if each.strip()]
    texts = [" ".join(each.split()) for each in fields[1::2]]
    texts = [each if each.startswith(("null ", "false ")) else each[0].upper() + each[1:] for each in texts]
    return paragraphs, dict(zip(fields[::2], texts, strict=True))


def bare(info: inspect.Type) -> inspect.Type:
    """Return a type without its annotations and without the option of being null."""
    match info:
        case inspect.Metadata(type=inner):
            return bare(inner)
        case inspect.UnionType(types=(inner, inspect.NoneType())):
            return bare(inner)
    return info


def rule_of(info: inspect.Type) -> str | None:
    """Return the values that a constrained type allows, in words that can follow "must be"."""
    match bare(info):
        case inspect.IntType(ge=int(low), le=int(high)):
            return f"a whole number from {low} to {high}"
        case inspect.StrType(min_length=low, max_length=int(high)):
            return f"a string of {f'{low} to' if low else 'at most'} {high} characters"
        case inspect.DictType(min_length=int(low), max_length=int(high)):
            return f"an object with {low} to {high} valid entries"
        case inspect.LiteralType(values=values):
            return " or ".join(map(str, values))
    return None
