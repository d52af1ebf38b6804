"""
The headers that stop a shared cache from giving one client's response to another (RFC 9111).

Every response gets them unless it names a wider :class:`callfs.web.messages.Audience`, so no route forgets them.
``Vary`` also protects against a proxy that is configured to ignore ``Cache-Control``.
"""

from functools import lru_cache

from msgspec.structs import replace

from callfs.web.messages import Audience, Policy, Response
from callfs.web.server.http.request_head import tokens

CREDENTIAL_HEADERS = "Authorization, Cookie"


def with_cache_headers(response: Response, credential_headers: str) -> Response:
    """Return a response with the ``Vary`` and ``Cache-Control`` that its audience requires."""
    given, audience = response.headers, response.audience
    if audience is Audience.CALLER and not _is_private(given.get("Cache-Control")):
        # The lowercase name makes this a separate, first line. Caches combine the lines, but callfs.client takes
        # the last one for the file's stored header, and would copy "private" to other files.
        headers = {"cache-control": "private", **given}
    else:
        headers = {**given}
    if audience is Audience.ANYONE:
        credential_headers = ""
    if vary := _vary(given.get("Vary", ""), response.policy is Policy.EMBEDDABLE, credential_headers):
        headers["Vary"] = vary
    return replace(response, headers=headers)


@lru_cache(maxsize=256)
def _is_private(cache_control: str | None) -> bool:
    return not {"private", "no-store"}.isdisjoint(tokens(cache_control))


@lru_cache(maxsize=256)
def _vary(given: str, is_embeddable: bool, credential_headers: str) -> str:
    """Return all names in one line, because nginx 1.22 reads only the last ``Vary`` line."""
    names = given.split(", ")
    if is_embeddable:
        names.append("Origin")  # the copy that an element has cached lacks the CORS headers that a script needs
    names += credential_headers.split(", ")
    return ", ".join(dict.fromkeys(filter(None, names)))
