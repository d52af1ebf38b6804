"""The messages that :mod:`callfs.fs.webhooks.sender` posts, as the OpenAPI description declares them."""

from typing import Literal

from msgspec import Struct

from callfs.web.query import Parameter
from callfs.web.rest.changes import FeedChange, FeedKind
from callfs.web.schemas import DateTime

_NoticeKind = Literal["test", "reset"]


class WebhookChange(Struct):
    """A change at or below the webhook's path."""

    type: FeedKind
    timestamp: DateTime
    data: FeedChange


class _Notice(Struct):
    """:param path: the webhook's path."""

    kind: _NoticeKind
    path: str
    time: DateTime


class WebhookNotice(Struct):
    """A test, or a reset, which means that changes were missed."""

    type: _NoticeKind
    timestamp: DateTime
    data: _Notice


MESSAGES = {"change": WebhookChange, "notice": WebhookNotice}
HEADERS = (
    Parameter("webhook-id", "Identifies the message. It is the same in every attempt."),
    Parameter("webhook-timestamp", "The time of the attempt, in Unix seconds."),
    Parameter("webhook-signature", "The signature according to Standard Webhooks."),
)
