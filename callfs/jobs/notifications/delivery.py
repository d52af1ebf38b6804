"""Sends messages and heartbeats through :mod:`callfs.jobs.notifications.sender`. Everything here blocks."""

import subprocess  # nosec B404
import sys
from collections.abc import Sequence

import msgspec

from callfs.config.schema import NotificationsConfig
from callfs.config.secret import Secret
from callfs.jobs.notifications.messages import Message, trial_message

HEARTBEAT_SETTING = "notifications.heartbeat_url"
TIMEOUT_SECONDS = 15.0
_STARTUP_SECONDS = 30.0


class SenderFailed(Exception):
    """A failure of the sending process, which says nothing about any URL."""


class Attempt(msgspec.Struct, frozen=True):
    """
    The result for one URL.

    :param receiver: the setting that holds the URL, which itself is a secret.
    :param error: why the attempt failed, or null if it succeeded.
    """

    receiver: str
    error: str | None


class Outcome(Attempt, frozen=True):
    """
    The result of reporting a problem to one URL.

    :param already_reported: whether nothing was sent, because the receiver knows of the problem.
    """

    already_reported: bool = False


def receiver_name(index: int, url: Secret) -> str:
    """Return a name for one of ``notifications.urls`` that reveals only its scheme."""
    return f"notifications.urls[{index}] ({url.reveal().partition('://')[0]})"


def deliver(messages: Sequence[tuple[Secret, Message | None]], heartbeat_url: Secret | None = None) -> list[str]:
    """
    Contact all URLs at once. A URL without a message is only parsed.

    :return: for each message and then for the heartbeat, the error or an empty string.
    """
    count = len(messages) + (heartbeat_url is not None)
    if not count:
        return []
    try:
        return _run_sender(messages, heartbeat_url)
    except SenderFailed as error:
        return [str(error)] * count


def parse_urls(urls: Sequence[Secret]) -> list[str]:
    """
    Return the error of each URL, or an empty string. No receiver is contacted.

    :raises SenderFailed: the URLs could not be parsed.
    """
    return _run_sender([(url, None) for url in urls], None)


def _run_sender(messages: Sequence[tuple[Secret, Message | None]], heartbeat_url: Secret | None) -> list[str]:
    request = {
        "messages": [(url.reveal(), message) for url, message in messages],
        "heartbeat_url": heartbeat_url and heartbeat_url.reveal(),
        "seconds": TIMEOUT_SECONDS,
    }
    try:
        child = subprocess.run(  # nosec B603
            [sys.executable, "-P", "-m", "callfs.jobs.notifications.sender"],
            input=msgspec.json.encode(request),  # every user can read the arguments of a process
            capture_output=True,
            timeout=TIMEOUT_SECONDS + _STARTUP_SECONDS,
            check=False,
        )
        return msgspec.json.decode(child.stdout, type=list[str])
    except OSError as error:
        raise SenderFailed(f"the sending process cannot start: {error.strerror}") from None
    except subprocess.TimeoutExpired, msgspec.MsgspecError:
        raise SenderFailed("the sending process gave no result") from None


def check_urls(urls: Sequence[Secret]) -> list[str]:
    """Return a line for each URL that Apprise does not accept. No receiver is contacted."""
    errors = deliver([(url, None) for url in urls])
    return [f"{receiver_name(index, urls[index])}: {error}" for index, error in enumerate(errors) if error]


def send_test(settings: NotificationsConfig, server_url: str) -> list[Attempt]:
    """Send a test message to every receiver, and call the heartbeat URL."""
    names = [receiver_name(index, url) for index, url in enumerate(settings.urls)]
    errors = deliver([(url, trial_message(server_url)) for url in settings.urls], settings.heartbeat_url)
    return [Attempt(name, error or None) for name, error in zip([*names, HEARTBEAT_SETTING], errors, strict=False)]
