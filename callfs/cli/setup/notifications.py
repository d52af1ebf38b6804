"""The questions about notifications. The URLs are secrets, so they come from files or from a hidden prompt."""

from pathlib import Path
from typing import Any

import click

from callfs.cli.setup.checks import WrongAnswer
from callfs.cli.setup.options import Options
from callfs.cli.setup.prompts import until_valid
from callfs.config.files import read_text, read_value
from callfs.config.schema import VALUE_TYPES, Config
from callfs.config.sources import ConfigurationError, Origin, UnreadableFile
from callfs.jobs.notifications.delivery import deliver

URLS, HEARTBEAT = "notifications.urls", "notifications.heartbeat_url"
_OFF = {URLS: (), HEARTBEAT: None}
_EXAMPLES = (
    "For email, use mailto://USER:PASSWORD@example.org, or mailtos:// with TLS. "
    "For a webhook, use json://HOST/PATH instead of http://, or jsons:// instead of https://"
)
_QUESTIONS = {
    URLS: (
        "CallFS can send a message when it needs you, such as after a failed backup. It takes Apprise URLs, like\n"
        "ntfys://ntfy.sh/TOPIC or mailtos://USER:PASSWORD@example.org.",
        "URL for notifications (hidden; empty for none)",
    ),
    HEARTBEAT: (
        "A dead machine sends nothing. An outside monitor notices that if CallFS stops calling its URL.",
        "URL for heartbeats (hidden; empty for none)",
    ),
}


def ask_settings(options: Options, config: Config, may_offer: bool) -> dict[str, Any]:
    """Return the settings that were chosen, by full key."""
    settings, present = {}, dict(config.items())
    for key, file in ((URLS, options.notify_file), (HEARTBEAT, options.heartbeat_file)):
        if options.no_notifications:
            settings[key] = _OFF[key]
        elif file is not None:
            try:
                settings[key] = _parse(key, read_text(Path(file)))
            except UnreadableFile as error:
                raise WrongAnswer(f"cannot read {key} from {file}: {error}") from None
        elif may_offer and not present[key]:
            settings[key] = _prompt(key)
    return settings


def _prompt(key: str) -> Any:
    explanation, question = _QUESTIONS[key]
    click.echo(explanation, err=True)
    return until_valid(
        lambda: _parse(key, click.prompt(question, "", hide_input=True, show_default=False, err=True))
    )


def _parse(key: str, text: str) -> Any:
    value = text.split() if key == URLS else text.strip()
    if not value:
        return _OFF[key]
    try:
        parsed = VALUE_TYPES[key].check(key, value, Origin("your answer", Path.cwd(), read_value))
    except ConfigurationError:
        if key == HEARTBEAT:
            raise WrongAnswer("heartbeats need one URL like https://monitor.example.org/TOKEN") from None
        raise WrongAnswer(f"notifications need an Apprise URL. {_EXAMPLES}") from None
    if key == URLS:
        reasons = deliver([(url, None) for url in parsed])  # without a message, a URL is only parsed
        for number, reason in enumerate(reasons, 1):
            if reason:
                raise WrongAnswer(f"cannot use URL {number} for notifications: {reason}. {_EXAMPLES}")
    return parsed
