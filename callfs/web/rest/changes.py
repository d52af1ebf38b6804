"""The change feed: ``/v1/changes/{path}``."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable

from klein import Klein

from callfs.errors import BadRequest
from callfs.fs.changes.feed import MAX_CHANGES, ChangeFeed
from callfs.fs.feed_entries import Cursor
from callfs.model import Principal
from callfs.web.messages import Request, Response
from callfs.web.openapi.schemas import integer, text
from callfs.web.parameters import parse_integer
from callfs.web.query import Parameter
from callfs.web.responses import json_response
from callfs.web.routing import route
from callfs.web.semantics.dates import rfc3339

MAX_WAIT_SECONDS = 300

PARAMETERS = (
    Parameter("cursor", "The cursor of an earlier response or change. Defaults to the present.", text()),
    Parameter(
        "wait",
        "The number of seconds to wait if there is no change yet.",
        {"type": "number", "minimum": 0, "maximum": MAX_WAIT_SECONDS, "default": 0},
        is_reserved=False,
    ),
    Parameter(
        "limit", "The maximum number of changes.", integer(minimum=1, maximum=MAX_CHANGES, default=MAX_CHANGES)
    ),
)

_SECONDS = re.compile(r"[0-9]{1,3}(\.[0-9]{1,20})?")


class ChangeResource:
    """
    The changes at and below a path.

    :param authenticate: returns the principal for an ``Authorization`` header, or raises. A key can be revoked
        while its request waits.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(self, feed: ChangeFeed, authenticate: Callable[[str | None], Awaitable[Principal]]) -> None:
        self._feed = feed
        self._authenticate = authenticate

    @route(router, "/v1/changes/{path}", parameters=PARAMETERS, long_poll=True)
    async def read(self, request: Request) -> Response:
        """Return the changes after a cursor, waiting for one if the client asks to."""
        seconds = _parse_wait(request.parameters.get("wait", "0"))
        limit = parse_integer("limit", request.parameters.get("limit", str(MAX_CHANGES)), 1, MAX_CHANGES)
        given = request.query("cursor")
        cursor = await self._feed.present(request.principal, request.path) if given is None else Cursor.parse(given)
        authorization = request.header("authorization")
        page = await self._feed.poll(
            lambda: self._authenticate(authorization), request.path, cursor, seconds, limit
        )
        body = {
            "changes": [each.fields(rfc3339) for each in page.events],
            "cursor": str(page.cursor),
            "more": page.more,
        }
        return json_response(request, body, headers={"Cache-Control": "no-store"})


def _parse_wait(given: str) -> float:
    if _SECONDS.fullmatch(given) is None or float(given) > MAX_WAIT_SECONDS:
        raise BadRequest(f"wait must be a number of seconds from 0 to {MAX_WAIT_SECONDS}")
    return float(given)
