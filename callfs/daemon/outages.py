"""The requests that users in the configuration can make while the metadata store is unavailable."""

from __future__ import annotations

from callfs.web.server.http.request_head import RequestHead
from callfs.web.tus.local import COLLECTION

_PATHS_WITHOUT_METADATA = ("/metrics", "/v1/status", "/v1/whoami", "/v1/session", "/v1/openapi.json")


def needs_account(head: RequestHead) -> bool:
    """Return whether a request needs its user's groups and quota. An existing upload reads them when it commits."""
    if head.path.startswith(COLLECTION):
        return head.method == "POST"
    return head.path not in _PATHS_WITHOUT_METADATA
