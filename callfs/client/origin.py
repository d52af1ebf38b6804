"""
Tells the responses of CallFS from those that a proxy, firewall or captive portal sends in its place.

Such a response can have any status, and must neither count as a success nor prove that an entry is gone. CallFS
puts a request ID on every response. A few proxies remove or replace it, so its absence counts only if the server's
other responses have it.
"""

import re
from collections.abc import Callable
from http import HTTPStatus

from callfs.client.connections import Response
from callfs.client.errors import ConnectionFailed

_REQUEST_ID = re.compile(r"[0-9a-f]{16}")
_HEALTHY = re.compile(rb'\s*\{\s*"status"')


class OriginCheck:
    """
    The check for the responses from one URL.

    :param health: requests ``/health``, and returns the response and its body.
    """

    def __init__(self, health: Callable[[], tuple[Response, bytes]]) -> None:
        self._health = health
        self._has_ids: bool | None = None
        """Whether request IDs reach this client, or ``None`` if that is not known yet."""

    def is_foreign(self, response: Response) -> bool:
        """Return whether a response is known to come from something other than CallFS."""
        if _has_id(response):
            self._has_ids = True
            return False
        if "X-CallFS-Type" in response.headers:  # the content of a file can have any type
            return False
        if self._has_ids or response.headers.get("Content-Type", "").startswith("text/html"):
            return True
        return self._has_ids is None and self._is_id_required()

    def _is_id_required(self) -> bool:
        try:
            health, body = self._health()
        except ConnectionFailed:
            return False
        if health.status == HTTPStatus.OK and not _HEALTHY.match(body):  # all requests are intercepted, for now
            return True
        self._has_ids = _has_id(health)
        return self._has_ids

    def is_answering(self) -> bool:
        """Return whether CallFS itself responds to a request that concerns no entry."""
        try:
            health, body = self._health()
        except ConnectionFailed:
            return False
        return health.status == HTTPStatus.OK and _HEALTHY.match(body) is not None


def _has_id(response: Response) -> bool:
    return _REQUEST_ID.fullmatch(response.headers.get("X-Request-ID", "")) is not None
