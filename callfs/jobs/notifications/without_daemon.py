"""Reports a problem while no daemon assesses the status. Everything in this module blocks."""

from __future__ import annotations

from msgspec.structs import replace

from callfs.config.schema import Config
from callfs.jobs.notifications.delivery import Attempt, deliver, receiver_name
from callfs.jobs.notifications.messages import status_message, topic_of
from callfs.jobs.notifications.receipts import Receipt, read_saved, receipts_path, receiver_id, write_saved
from callfs.jobs.notifications.rules import after_failure, is_reminder_due, is_retry_due, signature_of
from callfs.storage.findings import Finding


def report(config: Config, problem: Finding) -> list[Attempt]:
    """Send a message about a problem that the status does not show. No later message calls it resolved."""
    urls = config.notifications.urls
    message = status_message(config.external_url, [problem], (), is_new=True, missed=())
    errors = deliver([(url, message) for url in urls])
    return [Attempt(receiver_name(index, urls[index]), error or None) for index, error in enumerate(errors)]


def report_once(config: Config, problem: Finding, now: float) -> list[Attempt] | None:
    """
    Send a message, at most once a day. The next daemon does not repeat it, and reports the end of the problem.

    :return: the state of each receiver, or ``None`` if nothing was sent because that cannot be recorded.
    """
    path, topic, urls = receipts_path(config), topic_of(problem), config.notifications.urls
    if not urls:
        return []
    saved = read_saved(path)
    receipts = {key: saved.receipts.get(key, Receipt()) for key in map(receiver_id, urls)}
    if due := [url for url in dict.fromkeys(urls) if _is_due(receipts[receiver_id(url)], problem, now)]:
        if not write_saved(path, saved):
            return None
        message = status_message(config.external_url, [problem], (), is_new=True, missed=())
        for key, error in zip(map(receiver_id, due), deliver([(url, message) for url in due]), strict=True):
            before = receipts[key]
            signatures = before.problems.get(topic, frozenset()) | {signature_of(problem)}
            planned = Receipt(before.version + 1, now, before.problems | {topic: signatures}, before.resolved_at)
            receipts[key] = after_failure(before, planned, error, now) if error else planned
        write_saved(path, replace(saved, receipts=receipts))
    return [
        Attempt(receiver_name(index, url), receipts[receiver_id(url)].error or None)
        for index, url in enumerate(urls)
    ]


def _is_due(receipt: Receipt, problem: Finding, now: float) -> bool:
    topic = topic_of(problem)
    if topic in receipt.missed:
        return is_retry_due(receipt, now)
    return signature_of(problem) not in receipt.problems.get(topic, ()) or is_reminder_due(receipt, now)
