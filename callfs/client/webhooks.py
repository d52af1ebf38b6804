"""Webhooks: the values that describe them, and the client's methods."""

__lazy_modules__ = ["callfs.client.values.webhooks"]

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any
from urllib.parse import quote

from callfs.client.arguments import ServerPath, kinds_list, path_text
from callfs.client.base import BaseClient, json_request
from callfs.client.connections import Request
from callfs.client.values.webhooks import SkippedMessage, Webhook, WebhookTest

_WEBHOOKS = "/v1/webhooks"


def parse_webhook(item: Mapping[str, Any]) -> Webhook:
    """Parse the description of a webhook."""
    return Webhook(
        id=item["id"],
        url=item["url"],
        path=item["path"],
        kinds=tuple(item["kinds"]),
        name=item["name"],
        created_by=item["created_by"],
        created_at=datetime.fromisoformat(item["created_at"]),
        state=item["state"],
        backlog=item["backlog"],
        last_error=item["last_error"],
        last_delivered_at=item["last_delivered_at"] and datetime.fromisoformat(item["last_delivered_at"]),
        secret=item.get("secret"),
    )


class WebhookMethods(BaseClient):
    """The methods of :class:`~callfs.client.Client` for webhooks. Only administrators can use them."""

    def add_webhook(
        self, url: str, path: ServerPath = "/", *, kinds: Iterable[str] = (), name: str | None = None
    ) -> Webhook:
        """
        Have all later changes at and below a path posted to a URL. Only this result includes the secret.

        ``kinds`` and ``name`` select the changes, as in :meth:`changes`.
        """
        order = {"url": url, "path": path_text(path), "kinds": kinds_list(kinds), "name": name}
        return parse_webhook(self._json(json_request("POST", _WEBHOOKS, order)))

    def webhooks(self) -> Sequence[Webhook]:
        """Return all webhooks, oldest first."""
        response = self._json(Request(method="GET", target=_WEBHOOKS, repeatable=True))
        return [parse_webhook(item) for item in response["webhooks"]]

    def test_webhook(self, webhook_id: str) -> WebhookTest:
        """Send a signed test message to a webhook's receiver, and return the outcome."""
        response = self._json(Request(method="POST", target=f"{_WEBHOOKS}/{quote(webhook_id, safe='')}/test"))
        return WebhookTest(response["delivered"], response["status"], response["error"])

    def enable_webhook(self, webhook_id: str) -> None:
        """Resume a disabled webhook, or retry a failing one immediately."""
        target = f"{_WEBHOOKS}/{quote(webhook_id, safe='')}/enable"
        self._execute(Request(method="POST", target=target, repeatable=True))

    def skip_webhook_message(self, webhook_id: str) -> SkippedMessage:
        """
        Drop the message whose delivery has failed, so that the later ones are sent.

        The request is not repeated after a lost response, because that could drop the next message.

        :raises Conflict: no message has failed, or it is a ``reset``.
        """
        response = self._json(Request(method="POST", target=f"{_WEBHOOKS}/{quote(webhook_id, safe='')}/skip"))
        return SkippedMessage(response["kind"], response["path"], response["error"])

    def remove_webhook(self, webhook_id: str) -> None:
        """Remove a webhook. Its undelivered changes are not sent."""
        self._execute(Request(method="DELETE", target=f"{_WEBHOOKS}/{quote(webhook_id, safe='')}"))
