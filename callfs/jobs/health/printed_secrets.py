"""The check for secrets that were copied from the printed example."""

from callfs.config.printed_secrets import INTERNAL_SECRET, printed_settings
from callfs.config.rules import SERVER_STORE_TYPES, has_peers
from callfs.config.schema import Config
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, warning


def check_printed_secrets(config: Config) -> list[Finding]:
    """Return an alarm if other machines can use such a secret, and otherwise a note."""
    settings = list(dict.fromkeys(setting for setting, _ in printed_settings(config.auth)))
    if not settings:
        return []
    text = f"a published example is the value of {', '.join(settings)}"
    step = "replace each value with the output of openssl rand -hex 24, the same on all nodes, and reload"
    subject = about(Kind.SECRETS)
    if INTERNAL_SECRET in settings and (has_peers(config) or config.metadata_store.type in SERVER_STORE_TYPES):
        text += ", so anyone on another node's machine has full access"
        return [warning(Code.SECRET_PUBLISHED, subject, text, step)]
    return [Finding(Code.SECRET_PUBLISHED, subject, text, step, is_advisory=True)]
