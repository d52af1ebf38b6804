"""The OpenAPI operations and schemas of the change feed and of webhooks."""

from __future__ import annotations

from callfs.web.openapi.operations import Operation
from callfs.web.openapi.schemas import Schema, boolean, integer, json_body, json_content, object_schema, ref, text

_WEBHOOKS, _WEBHOOK = "/v1/webhooks", "/v1/webhooks/{id}"
_ID = "The ID of the webhook."
_TIME = text(format="date-time")

_WEBHOOK_FIELDS: dict[str, Schema] = {
    "id": text(),
    "url": text("The receiver's URL, with any password masked."),
    "path": text(),
    "created_by": text(),
    "created_at": _TIME,
    "state": text(enum=["active", "failing", "disabled"]),
    "backlog": integer("The number of undelivered changes. A large number is an upper bound.", minimum=0),
    "last_error": {"type": ["string", "null"], "description": "Why the last attempt failed, if it did."},
}

CHANGE_SCHEMAS: dict[str, Schema] = {
    "FeedPage": object_schema(
        {
            "changes": {"type": "array", "items": ref("FeedChange")},
            "cursor": text("The cursor for the next request. It can advance even if there are no changes."),
            "more": boolean("Whether the feed continues after this page."),
        }
    ),
    "FeedChange": object_schema(
        {
            "kind": text(enum=["created", "modified", "attributes", "moved", "deleted", "rescan"]),
            "path": text(),
            "old_path": text("The path before a move."),
            "type": text(enum=["file", "directory"]),
            "time": _TIME,
            "user": text(),
            "size": integer("The size of a file in bytes.", minimum=0),
            "etag": text("The entity tag of a file, including its quotes."),
            "cursor": text("The cursor from which to resume after this change."),
        },
        ("kind", "path", "type", "time", "user", "cursor"),
    ),
    "WebhookOrder": object_schema(
        {"url": text("An http or https URL.", maxLength=2000), "path": text("Defaults to /.")},
        ("url",),
        additionalProperties=False,
    ),
    "NewWebhook": object_schema(_WEBHOOK_FIELDS | {"secret": text("The signing secret. It is shown only once.")}),
    "Webhook": object_schema(_WEBHOOK_FIELDS),
    "Webhooks": object_schema({"webhooks": {"type": "array", "items": ref("Webhook")}}),
    "SkippedMessage": object_schema({name: {"type": "string"} for name in ("kind", "path", "error")}),
    "WebhookTest": object_schema(
        {
            "delivered": boolean("Whether the receiver responded with a 2xx status."),
            "status": {"type": ["integer", "null"], "description": "The receiver's status, if it responded."},
            "error": {"type": ["string", "null"]},
        }
    ),
}

CHANGE_OPERATIONS: dict[tuple[str, str], Operation] = {
    ("/v1/changes/{path}", "GET"): Operation(
        id="listChanges",
        tag="changes",
        summary="Read or wait for the changes at and below a path",
        description="The path need not exist. The caller sees only changes in directories that they may list.",
        results={"200": ("The changes after the cursor, oldest first.", json_content(ref("FeedPage")))},
        errors=("400", "403", "410"),
    ),
    (_WEBHOOKS, "POST"): Operation(
        id="addWebhook",
        tag="changes",
        summary="Add a webhook, for administrators only",
        description="All later changes at and below the path are posted to the URL.",
        results={"201": ("The webhook and its signing secret.", json_content(ref("NewWebhook")))},
        errors=("400", "403", "409", "413", "504", "507"),
        body=json_body(ref("WebhookOrder"), "At most 32 KiB."),
    ),
    (_WEBHOOKS, "GET"): Operation(
        id="listWebhooks",
        tag="changes",
        summary="List the webhooks, for administrators only",
        results={"200": ("The webhooks, oldest first.", json_content(ref("Webhooks")))},
        errors=("403",),
    ),
    (_WEBHOOK, "DELETE"): Operation(
        id="removeWebhook",
        tag="changes",
        summary="Remove a webhook, for administrators only",
        results={"204": ("The webhook was removed.", {})},
        errors=("400", "403", "404", "504"),
        path_description=_ID,
    ),
    (f"{_WEBHOOK}/test", "POST"): Operation(
        id="testWebhook",
        tag="changes",
        summary="Send a test message, for administrators only",
        description="If the receiver accepts the message, a failing webhook is retried immediately.",
        results={"200": ("The outcome, which may be a failure.", json_content(ref("WebhookTest")))},
        errors=("400", "403", "404"),
        path_description=_ID,
    ),
    (f"{_WEBHOOK}/skip", "POST"): Operation(
        id="skipWebhookMessage",
        tag="changes",
        summary="Drop the message whose delivery has failed, for administrators only",
        description="Delivery continues with the next message, unless the webhook is disabled.",
        results={"200": ("The message that was dropped.", json_content(ref("SkippedMessage")))},
        errors=("400", "403", "404", "409", "504"),
        path_description=_ID,
    ),
    (f"{_WEBHOOK}/enable", "POST"): Operation(
        id="enableWebhook",
        tag="changes",
        summary="Resume a disabled webhook or retry a failing one, for administrators only",
        results={"204": ("The webhook is enabled.", {})},
        errors=("400", "403", "404", "504"),
        path_description=_ID,
    ),
}
