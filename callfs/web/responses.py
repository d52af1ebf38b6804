"""Helpers that build small responses, mostly JSON."""

from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

import msgspec

from callfs.web.messages import Request, Response
from callfs.web.semantics.representation import JSON

NO_STORE: Mapping[str, str] = {"Cache-Control": "no-store"}


def small_response(
    request: Request, body: bytes, content_type: str, status: int = 200, headers: Mapping[str, str] | None = None
) -> Response:
    """Build a response with an in-memory body. The body is omitted for HEAD requests."""
    return Response(
        status=status,
        headers={"Content-Type": content_type} | dict(headers or {}),
        body=b"" if request.method == "HEAD" else body,
        content_length=len(body),
    )


def json_response(
    request: Request, value: Any, status: int = 200, headers: Mapping[str, str] | None = None
) -> Response:
    """Build a small JSON response."""
    return small_response(request, msgspec.json.encode(value), JSON, status, headers)


def no_content_response(warning: str | None) -> Response:
    """Return 204, with any warning percent-encoded in ``X-CallFS-Warning``."""
    if warning is None:
        return Response(status=204)
    return Response(status=204, headers={"X-CallFS-Warning": quote(warning, safe=" /,;'()@")})
