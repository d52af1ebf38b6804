"""The management of webhooks, for administrators: ``/v1/webhooks``."""

from typing import Annotated, Literal

from klein import Klein
from msgspec import Struct
from msgspec.structs import asdict

from callfs.fs.changes.filters import ChangeFilter
from callfs.fs.filesystem import Filesystem
from callfs.fs.webhooks.registry import HookStatus
from callfs.fs.webhooks.sender import MAX_URL_LENGTH
from callfs.paths import ROOT, canonical
from callfs.runtime.url_passwords import without_password
from callfs.web.bodies import JsonBody, reject_body
from callfs.web.messages import Request
from callfs.web.routing import Access, Operation, route
from callfs.web.schemas import Count, DateTime, documented
from callfs.web.semantics.dates import rfc3339

_MANAGE = "manage webhooks"
_WEBHOOK = "/v1/webhooks/{id}"


class WebhookOrder(JsonBody, frozen=True):
    """
    :param url: an http or https URL.
    :param kinds: send only these kinds of change, as with the parameter kind of /v1/changes.
    :param name: send only the changes of entries with such a name, as with the parameter name of /v1/changes.
    """

    max_bytes = 32 * 1024

    url: Annotated[str, documented(maxLength=MAX_URL_LENGTH)]
    path: str = ROOT
    kinds: list[str] = []
    name: str | None = None


class Webhook(Struct):
    """
    :param url: the receiver's URL, with any password masked.
    :param kinds: the kinds of change that are sent, or none for all.
    :param name: the pattern for the names whose changes are sent, if any.
    :param backlog: the number of undelivered changes. A large number is an upper bound.
    :param last_error: why the last attempt failed, if it did.
    :param last_delivered_at: when the receiver last accepted a message other than a test, if that is known.
    """

    id: str
    url: str
    path: str
    kinds: list[str]
    name: str | None
    created_by: str
    created_at: DateTime
    state: Literal["active", "failing", "disabled"]
    backlog: Count
    last_error: str | None
    last_delivered_at: DateTime | None


class NewWebhook(Webhook):
    """
    The webhook and its signing secret.

    :param secret: the signing secret. It is shown only once.
    """

    secret: str


class Webhooks(Struct):
    """The webhooks, oldest first."""

    webhooks: list[Webhook]


class WebhookTest(Struct):
    """
    The outcome of a test, which may be a failure.

    :param delivered: whether the receiver responded with a 2xx status.
    :param status: the receiver's status, if it responded.
    """

    delivered: bool
    status: int | None
    error: str | None


class SkippedMessage(Struct):
    """The message that was dropped."""

    kind: str
    path: str
    error: str


class WebhookResource:
    """The routes that manage webhooks."""

    router = Klein()

    def __init__(self, filesystem: Filesystem) -> None:
        self._webhooks = filesystem.webhooks

    @route(router, "/v1/webhooks", methods=("POST",), access=Access.ADMIN, action=_MANAGE, status=201)
    @Operation("addWebhook", "changes", errors=(409, 504, 507))
    async def add(self, request: Request, body: WebhookOrder) -> NewWebhook:
        """
        Add a webhook.

        All later changes at and below the path are posted to the URL.
        """
        request.audit.path = path = canonical(body.path)
        only = ChangeFilter.parse(body.kinds, body.name)
        status, secret = await self._webhooks.add(request.principal, body.url, path, only)
        return NewWebhook(**asdict(_describe(status)), secret=secret)

    @route(router, "/v1/webhooks", access=Access.ADMIN, action=_MANAGE)
    @Operation("listWebhooks", "changes")
    async def list(self, request: Request) -> Webhooks:
        """List the webhooks."""
        return Webhooks([_describe(each) for each in await self._webhooks.statuses()])

    @route(router, _WEBHOOK, methods=("DELETE",), access=Access.ADMIN, action=_MANAGE)
    @Operation("removeWebhook", "changes", "The webhook was removed.", errors=(400, 404, 504))
    async def remove(self, request: Request) -> None:
        """Remove a webhook."""
        await self._webhooks.remove(await _webhook_id(request))

    @route(router, f"{_WEBHOOK}/test", methods=("POST",), access=Access.ADMIN, action=_MANAGE, headers={})
    @Operation("testWebhook", "changes", errors=(400, 404))
    async def test(self, request: Request) -> WebhookTest:
        """
        Send a test message.

        If the receiver accepts the message, a failing webhook is retried immediately.
        """
        outcome = await self._webhooks.test(await _webhook_id(request))
        return WebhookTest(outcome.error is None, outcome.status, outcome.error)

    @route(router, f"{_WEBHOOK}/enable", methods=("POST",), access=Access.ADMIN, action=_MANAGE)
    @Operation("enableWebhook", "changes", "The webhook is enabled.", errors=(400, 404, 504))
    async def enable(self, request: Request) -> None:
        """Resume a disabled webhook or retry a failing one."""
        await self._webhooks.enable(await _webhook_id(request))

    @route(router, f"{_WEBHOOK}/skip", methods=("POST",), access=Access.ADMIN, action=_MANAGE, headers={})
    @Operation("skipWebhookMessage", "changes", errors=(400, 404, 409, 504))
    async def skip(self, request: Request) -> SkippedMessage:
        """
        Drop the message whose delivery has failed.

        Delivery continues with the next message, unless the webhook is disabled.
        """
        skipped = SkippedMessage(*await self._webhooks.skip(await _webhook_id(request)))
        request.audit.path = skipped.path
        return skipped


async def _webhook_id(request: Request) -> str:
    """Check that a request for one webhook has no body, and return the ID."""
    await reject_body(request)
    return request.captured["id"]


def _describe(status: HookStatus) -> Webhook:
    hook = status.hook
    return Webhook(
        id=hook.id,
        url=without_password(hook.url),
        path=hook.path,
        kinds=list(hook.only.kinds),
        name=hook.only.name,
        created_by=hook.created_by,
        created_at=rfc3339(hook.created_at),
        state="disabled" if hook.is_disabled else "active" if status.error is None else "failing",
        backlog=status.backlog,
        last_error=status.error,
        last_delivered_at=None if status.delivered_at is None else rfc3339(status.delivered_at),
    )
