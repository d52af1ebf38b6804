"""When a webhook that does not deliver needs action."""

from msgspec.structs import replace

from callfs.fs.webhooks.records import Hook, Progress
from callfs.jobs.health.webhooks import MAX_FAILURE_SECONDS, describe

HOOK = Hook(id="1", url="https://me:pw@example.org/token", path="/in", fingerprint="", created_by="a", created_at=0)
FAILING = Progress("", error="status 503", failing_since=1)
LIMIT = MAX_FAILURE_SECONDS * 10**6


def test_only_a_lasting_failure_is_an_alarm():
    assert describe(HOOK, Progress(""), 2 * LIMIT).severity == "ok"
    early, late = describe(HOOK, FAILING, LIMIT), describe(HOOK, FAILING, LIMIT + 1)
    assert (early.severity, early.needs_action) == ("info", False)
    assert (late.alarm, late.text) == ("webhook", "the changes in /in do not reach example.org: status 503")


def test_a_disabled_webhook_is_an_alarm_at_once():
    found = describe(replace(HOOK, is_disabled=True), FAILING, 1)
    assert (found.code, found.needs_action) == ("webhook_disabled", True)
