"""The values of the methods for webhooks."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class Webhook:
    """
    A URL to which the server posts the changes at and below a path.

    :ivar url: the receiver's URL, with any password masked.
    :ivar kinds: the kinds of change that are sent, or none for all.
    :ivar name: the pattern for the names whose changes are sent, if any.
    :ivar state: ``active``, ``failing`` or ``disabled``.
    :ivar backlog: the number of undelivered changes. A large number is an upper bound.
    :ivar last_error: the reason why the last attempt failed, or ``None`` if it succeeded.
    :ivar last_delivered_at: when the receiver last accepted a message other than a test, if that is known.
    :ivar secret: the signing secret. It is known only for a webhook that was just added.
    """

    id: str
    url: str
    path: str
    kinds: Sequence[str] = ()
    name: str | None = None
    created_by: str
    created_at: datetime
    state: str
    backlog: int
    last_error: str | None
    last_delivered_at: datetime | None = None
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


@dataclass(frozen=True, slots=True)
class SkippedMessage:
    """
    A webhook message that is no longer delivered.

    :ivar kind: the kind of the change.
    :ivar error: the reason why its last delivery failed.
    """

    kind: str
    path: str
    error: str
