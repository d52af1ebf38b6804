"""The values that describe webhooks."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any
from urllib.parse import urlsplit


@dataclass(frozen=True, slots=True, kw_only=True)
class Webhook:
    """
    A URL to which the server posts the changes at and below a path.

    :ivar url: the receiver's URL, with any password masked.
    :ivar state: ``active``, ``failing`` or ``disabled``.
    :ivar backlog: the number of undelivered changes. A large number is an upper bound.
    :ivar last_error: the reason why the last attempt failed, or ``None`` if it succeeded.
    :ivar secret: the signing secret. It is known only for a webhook that was just added.
    """

    id: str
    url: str
    path: str
    created_by: str
    created_at: datetime
    state: str
    backlog: int
    last_error: str | None
    secret: str | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True)
class WebhookTest:
    """
    The result of sending a test message.

    :ivar status: the receiver's HTTP status, or ``None`` if there was no response.
    :ivar error: the reason why the message was not delivered.
    """

    delivered: bool
    status: int | None
    error: str | None


def parse_webhook(item: Mapping[str, Any]) -> Webhook:
    """Parse the description of a webhook."""
    return Webhook(
        id=item["id"],
        url=item["url"],
        path=item["path"],
        created_by=item["created_by"],
        created_at=datetime.fromisoformat(item["created_at"]),
        state=item["state"],
        backlog=item["backlog"],
        last_error=item["last_error"],
        secret=item.get("secret"),
    )


def without_password(url: str) -> str:
    """Return a URL with its password masked. A user name without a password is a token, and is masked too."""
    userinfo = urlsplit(url).netloc.rpartition("@")[0]
    user, colon, password = userinfo.partition(":")
    return url.replace(f"{userinfo}@", f"{user}:***@" if colon and password else "***@", 1) if userinfo else url
