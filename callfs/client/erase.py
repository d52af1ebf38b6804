"""Erasing a path with everything that the server keeps of it: the result, and the client's method."""

__lazy_modules__ = ["callfs.client.values.erase"]

from datetime import datetime

from callfs.client.arguments import ServerPath
from callfs.client.base import BaseClient, path_target
from callfs.client.connections import Request
from callfs.client.values.erase import Erased, PendingErase

_RESPONSE_SECONDS = 20.0
"""How long the server holds a request whose operation is still running."""


class EraseMethods(BaseClient):
    """The method of :class:`callfs.client.Client` that erases a path."""

    def erase(self, path: ServerPath) -> Erased:
        """
        Permanently delete a path with its history, links, unfinished uploads and thumbnails, on all nodes.

        This requires the level ``manage``, and a key that does not sign tokens. It can be repeated, and succeeds
        for a path that does not exist.

        :raises Conflict: retention or a legal hold protects something there. Nothing was destroyed.
        """
        target = path_target(path, route="/v1/erase")
        while True:
            result = self._json(
                Request(method="POST", target=target, repeatable=True, wait_seconds=_RESPONSE_SECONDS)
            )
            if all(each["kind"] != "running" for each in result["pending"]):
                break
        pending = tuple(
            PendingErase(
                kind=each["kind"],
                description=each["description"],
                node=each.get("node"),
                until=datetime.fromisoformat(each["until"]) if "until" in each else None,
            )
            for each in result["pending"]
        )
        return Erased(
            path=result["path"], files=result["files"], history_items=result["history_items"], pending=pending
        )
