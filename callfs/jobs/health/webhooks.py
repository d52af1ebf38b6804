"""Reports the webhooks that do not deliver."""

from urllib.parse import urlsplit

from callfs.fs.webhooks.records import HOOKS, PROGRESS, Hook, Progress
from callfs.metadata.interfaces import IMetadataStore
from callfs.storage.context import MICROSECONDS
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, time_text

MAX_FAILURE_SECONDS = 15 * 60
"""How long deliveries may fail before that needs action. A receiver's restart takes less."""


async def check_webhooks(store: IMetadataStore, now: int) -> list[Finding]:
    """Return a finding for each webhook."""
    hooks = [each.value for each in await HOOKS.read_page(store)]
    if not hooks:
        return []
    progress = {each.name: each.value for each in await PROGRESS.read_page(store)}
    return [describe(hook, progress.get(hook.id, Progress("")), now) for hook in hooks]


def describe(hook: Hook, progress: Progress, now: int) -> Finding:
    """Return the finding for one webhook. It names only the URL's host, because the rest may be a secret."""
    subject = about(Kind.WEBHOOK, hook.id)
    if progress.error is None and not hook.is_disabled:
        return Finding(Code.OK, subject)

    text = f"the changes in {hook.path} do not reach {urlsplit(hook.url).hostname}"
    if progress.error is not None:
        text += f": {progress.error}"
    if progress.delivered_at is not None:
        text += f"; the last delivery was at {time_text(progress.delivered_at)}"
    if hook.is_disabled:
        code = Code.WEBHOOK_DISABLED
        step = f"run callfs webhook enable {hook.id}, or remove the webhook"
    else:
        code = Code.WEBHOOK_FAILING
        step = f"repair the receiver and run callfs webhook test {hook.id}, or remove the webhook"
        if progress.failing_since is None or now - progress.failing_since < MAX_FAILURE_SECONDS * MICROSECONDS:
            return Finding(code, subject, f"{text}; it is being retried")
    return Finding(code, subject, text, step, Verdict.NEEDS_ATTENTION, alarm="webhook", is_advisory=True)
