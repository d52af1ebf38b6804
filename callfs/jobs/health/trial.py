"""The finding of a trial. It needs action, so that nobody takes the trial for the real server."""

from callfs.config.schema import Config
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, warning


def check_trial(config: Config) -> list[Finding]:
    """Return the finding if the server is a trial."""
    if not config.server.trial:
        return []
    text = "this is a trial, which makes no backups, sends no notifications or webhooks, and only reads a bucket"
    step = "remove it after the test. To make it the real server, stop the original and run callfs setup --promote"
    return [warning(Code.TRIAL, about(Kind.SERVER), text, step)]
