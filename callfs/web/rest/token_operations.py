"""
The operations that the OpenAPI description lists below the prefix ``/t/{token}``.

A write has a response body only with a token, and generated clients cannot parse an optional body. All other routes
answer a token like a key, so they are described only once.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from callfs.web.rest.files.resource import PATTERN, WrittenFile
from callfs.web.routing import Access, RouteEntry
from callfs.web.tokens.allow_list import OPTIONS, rule_for
from callfs.web.tokens.front_end import PREFIX

_RESULTS = {"PUT": {201: "Created.", 200: "Replaced."}, "POST": {201: "Created."}}


def token_writes(rows: Iterable[RouteEntry]) -> Iterator[RouteEntry]:
    """Yield the routes that write a file, with only the parameters and headers that a token can use."""
    for row in rows:
        method = row.methods[0]
        if row.pattern != PATTERN or method not in _RESULTS:
            continue
        (usual,) = row.operations
        operation = replace(
            usual,
            id=f"{usual.id}WithToken",
            summary="Upload a file with a token",
            description=f"{method} {PATTERN} gives the same response if the token is its bearer credential.",
            results=_RESULTS[method],
            errors=(*usual.errors, 401),
            captures={"token": "A token that allows the write."},
            headers=tuple(each for each in usual.headers if each in OPTIONS),
            returns=WrittenFile,
        )
        allowed = rule_for(row, method).parameters
        yield replace(
            row,
            pattern=PREFIX + "{token}" + PATTERN,
            access=Access.PUBLIC,
            parameters=tuple(each for each in row.parameters if each.name in allowed),
            operations=(operation,),
        )
