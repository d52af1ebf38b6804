"""The text of notifications. Findings can contain names that users chose, so titles never quote them."""

import re
from collections.abc import Sequence
from typing import Literal
from urllib.parse import urlsplit

import msgspec

from callfs.storage.finding_codes import Kind, Subject, about
from callfs.storage.findings import Finding

_MAX_FINDINGS = 10
_MAX_LINE_LENGTH = 1000
# Apprise escapes HTML and Markdown, but chat services find mentions and links in plain text too.
_CHAT_MARKUP = re.compile(r"@(?=everyone|here|channel|all\b|room)|<(?=[@!#]|\w+:)|\](?=\()", re.IGNORECASE)


class Message(msgspec.Struct, frozen=True):
    """A notification in plain text. ``kind`` is Apprise's notification type."""

    title: str
    body: str
    kind: Literal["info", "success", "warning", "failure"]


def topic_of(finding: Finding) -> str:
    """Return the name of the thing that a finding is about. It stays the same while the problem lasts."""
    return topic_for(finding.subject, finding.node)


def topic_for(subject: Subject, node: str | None = None) -> str:
    """Return the topic of a subject on a node. Receipts store topics, so their form is permanent."""
    label = subject.label
    if subject.kind in (Kind.LOCAL_CHECKSUMS, Kind.S3_CHECKSUMS):
        label = label.partition(":")[0]  # a count follows
    label = _inert(re.sub(r": [0-9]+( found in .*)?$", "", label))  # stored topics also lack such an end of a path
    if node is None:
        return label
    return f"{label} on {node}"


def is_about_node(topic: str, node: str) -> bool:
    """Return whether a topic is that of a node's own check, or of its disk."""
    return topic.endswith(f" on {node}") or topic == topic_for(about(Kind.DISK, node))


def is_about_kind(topic: str, kind: Kind) -> bool:
    """Return whether a topic is that of a kind whose label has no name, on any node."""
    return topic.partition(" on ")[0] == topic_for(about(kind))


def trial_message(server_url: str) -> Message:
    """Return the message of ``callfs status --test-notification``."""
    body = "Notifications work. You will get a message here when the server needs action. Nothing is to be done."
    return Message(_title(server_url, "test notification"), body, "info")


def status_message(
    server_url: str, problems: Sequence[Finding], resolved: Sequence[str], *, is_new: bool, missed: Sequence[str]
) -> Message:
    """
    Return the message about the current status.

    :param problems: the findings that need action, the most important first.
    :param resolved: the topics whose problems have ended since the last message.
    :param is_new: whether the receiver has not been told of one of the problems.
    :param missed: the topics whose problems began and ended while the receiver was unreachable.
    """
    parts = []
    for each in problems[:_MAX_FINDINGS]:
        step = each.next_step or "run callfs doctor on the server"
        parts.append(f"{topic_of(each)}: {_inert(each.text)}\nNext step: {_inert(step)}")
    if len(problems) > _MAX_FINDINGS:
        parts.append(f"Run callfs status for {len(problems) - _MAX_FINDINGS} more.")
    if resolved:
        parts.append(_inert(f"Resolved: {'; '.join(resolved)}."))
    if missed:
        parts.append(_inert(f"An earlier message could not be delivered. It was about: {'; '.join(missed)}."))
    if not problems:
        parts.append("Next step: none. No action is needed.")
        return Message(_title(server_url, "resolved"), "\n\n".join(parts), "success")
    state = "action is still needed"
    if is_new:
        state = "action is needed"
    elif resolved:
        state = "partly resolved"
    is_critical = any(each.severity == "critical" for each in problems)
    return Message(_title(server_url, state), "\n\n".join(parts), "failure" if is_critical else "warning")


def _title(server_url: str, state: str) -> str:
    return f"CallFS at {urlsplit(server_url).hostname}: {state}"


def _inert(text: str) -> str:
    """Return one line of text that no receiver takes for a mention or a labeled link."""
    line = "".join(character if character.isprintable() else "?" for character in text[:_MAX_LINE_LENGTH])
    return _CHAT_MARKUP.sub(r"\g<0> ", line)
