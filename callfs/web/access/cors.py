"""
Cross-origin access to the API (the Fetch standard, "CORS protocol").

A cross-origin page must send its user's API key explicitly. Credentials that a browser adds automatically, such as
cookies, are never accepted, so ``Access-Control-Allow-Credentials`` is never sent.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import cached_property

from callfs.web.messages import Policy

METHODS = "GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS"
"""The methods of the API. The list is the same for every URL, so it does not reveal which URLs exist."""

_WEBDAV_METHODS = "PROPFIND, PROPPATCH, MKCOL, COPY, MOVE, LOCK, UNLOCK"

ANY_ORIGIN = "*"

_WEBDAV_REQUEST_HEADERS = (
    "Brief",
    "Depth",
    "Destination",
    "Lock-Token",
    "OC-Checksum",
    "Overwrite",
    "Prefer",
    "Timeout",
    "X-Expected-Entity-Length",
    "X-OC-Mtime",
)
_LIBRARY_REQUEST_HEADERS = ("baggage", "traceparent", "tracestate", "X-Request-ID", "X-Requested-With")
"""Headers that tracing, upload and Ajax libraries add to every request."""

_TUS_REQUEST_HEADERS = (
    "Tus-Resumable",
    "Upload-Checksum",
    "Upload-Concat",
    "Upload-Defer-Length",
    "Upload-Length",
    "Upload-Metadata",
    "Upload-Offset",
    "X-HTTP-Method-Override",
)
ALLOWED_HEADERS = (
    "Accept",
    "Authorization",
    "Cache-Control",
    "Content-Digest",
    "Content-Disposition",
    "Content-Encoding",
    "Content-Language",
    "Content-MD5",
    "Content-Type",
    "If",
    "If-Match",
    "If-Modified-Since",
    "If-None-Match",
    "If-Range",
    "If-Unmodified-Since",
    "Range",
    "Repr-Digest",
    "X-CallFS-Backend",
    "X-CallFS-Erasure",
    "X-CallFS-Erasure-Data-Shards",
    "X-CallFS-Erasure-Instances",
    "X-CallFS-Erasure-Parity-Shards",
    *_TUS_REQUEST_HEADERS,
    *_WEBDAV_REQUEST_HEADERS,
    *_LIBRARY_REQUEST_HEADERS,
)
"""The request headers that a page may send."""

EXPOSED_HEADERS = (
    "Accept-Ranges",
    "Allow",
    "Content-Disposition",
    "Content-Encoding",
    "Content-Range",
    "DAV",
    "ETag",
    "Location",
    "Lock-Token",
    "Repr-Digest",
    "Retry-After",
    "Tus-Checksum-Algorithm",
    "Tus-Extension",
    "Tus-Max-Size",
    "Tus-Resumable",
    "Tus-Version",
    "Upload-Concat",
    "Upload-Defer-Length",
    "Upload-Expires",
    "Upload-Length",
    "Upload-Metadata",
    "Upload-Offset",
    "WWW-Authenticate",
    "X-CallFS-Backend",
    "X-CallFS-Count",
    "X-CallFS-Erasure-Tolerance",
    "X-CallFS-Instance-ID",
    "X-CallFS-MTime",
    "X-CallFS-Mode",
    "X-CallFS-Owner",
    "X-CallFS-Path",
    "X-CallFS-Recursive",
    "X-CallFS-Size",
    "X-CallFS-Type",
    "X-OC-Mtime",
    "X-Request-ID",
)
"""The response headers that a page may read. Each is listed by name, because browsers do not support patterns."""

_PREFLIGHT_MAX_AGE_SECONDS = 7200


class CorsPolicy:
    """
    The CORS policy.

    :param origins: the allowed origins, such as ``https://app.example.org``. :data:`ANY_ORIGIN` allows all.
    """

    def __init__(self, origins: Iterable[str] = ()) -> None:
        self._origins = frozenset(origins)

    def __bool__(self) -> bool:
        return bool(self._origins)

    def response_headers(self, headers: Mapping[str, str], policy: Policy) -> Mapping[str, str]:
        """
        Return the CORS headers to add to a response.

        :param headers: the request headers, by lowercase name.
        :param policy: the response's content security policy.
        """
        allowed = self._allowed_origin(headers.get("origin"))
        if allowed is None:
            return self._vary_header
        exposed = {"Access-Control-Expose-Headers": ", ".join(EXPOSED_HEADERS)}
        # Let the page embed the file, which its own embedder policy would otherwise block.
        embeddable = {"Cross-Origin-Resource-Policy": "cross-origin"} if policy is Policy.STORED else {}
        return {"Access-Control-Allow-Origin": allowed, **exposed, **embeddable, **self._vary_header}

    def preflight_headers(self, headers: Mapping[str, str]) -> Mapping[str, str]:
        """Return the headers that a preflight response carries in addition to :meth:`response_headers`."""
        if "access-control-request-method" not in headers or self._allowed_origin(headers.get("origin")) is None:
            return {}
        return {
            "Access-Control-Allow-Methods": f"{METHODS}, {_WEBDAV_METHODS}",
            "Access-Control-Allow-Headers": ", ".join(ALLOWED_HEADERS),
            "Access-Control-Max-Age": str(_PREFLIGHT_MAX_AGE_SECONDS),
        }

    def allows(self, origin: str) -> bool:
        """Return whether pages from an origin may use the API."""
        return self._allowed_origin(origin) is not None

    def _allowed_origin(self, origin: str | None) -> str | None:
        if origin is not None and ANY_ORIGIN in self._origins:
            return ANY_ORIGIN
        return origin if origin in self._origins else None

    @cached_property
    def _vary_header(self) -> Mapping[str, str]:
        """The ``Vary`` header that stops caches from serving one origin's response to another."""
        return {"Vary": "Origin"} if self._origins - {ANY_ORIGIN} else {}
