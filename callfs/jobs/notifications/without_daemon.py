"""Reports a problem while no daemon assesses the status. Everything in this module blocks."""

from msgspec.structs import replace

from callfs.config.schema import Config
from callfs.jobs.notifications.delivery import Outcome, deliver, receiver_name
from callfs.jobs.notifications.messages import Message, status_message, topic_of
from callfs.jobs.notifications.receipts import Receipt, read_saved, receipts_paths, receiver_id, write_saved
from callfs.jobs.notifications.rules import (
    after_failure,
    is_reminder_due,
    is_retry_due,
    is_told,
    recent_resolutions,
    signature_of,
)
from callfs.storage.findings import Finding


def report(config: Config, problem: Finding) -> list[Outcome]:
    """Send a message about a problem that the status does not show. No later message calls it resolved."""
    urls = config.active_notifications.urls
    message = _message(config, problem, Receipt())
    errors = deliver([(url, message) for url in urls])
    return [Outcome(receiver_name(index, urls[index]), error or None) for index, error in enumerate(errors)]


def report_once(config: Config, problem: Finding, now: float) -> list[Outcome] | None:
    """
    Send a message, at most once a day. The next daemon does not repeat it, and reports the end of the problem.

    :return: the state of each receiver, or ``None`` if nothing was sent because that cannot be recorded.
    """
    paths, topic, urls = receipts_paths(config), topic_of(problem), config.active_notifications.urls
    if not urls:
        return []
    saved = read_saved(paths)
    receipts = {key: saved.receipts.get(key, Receipt()) for key in map(receiver_id, urls)}
    if due := [url for url in dict.fromkeys(urls) if _is_due(receipts[receiver_id(url)], problem, now)]:
        if not write_saved(paths, saved):
            return None
        messages = [(url, _message(config, problem, receipts[receiver_id(url)])) for url in due]
        for key, error in zip(map(receiver_id, due), deliver(messages), strict=True):
            before = receipts[key]
            signatures = before.problems.get(topic, frozenset()) | {signature_of(problem)}
            # An earlier receipt may be on a missing disk. Counting from the time makes this one supersede it.
            version = (before.version or int(now)) + 1
            planned = Receipt(version, now, before.problems | {topic: signatures}, recent_resolutions(before, now))
            receipts[key] = after_failure(before, planned, error, now) if error else planned
        write_saved(paths, replace(saved, receipts=receipts))
    outcomes = []
    for index, url in enumerate(urls):
        error = receipts[receiver_id(url)].error
        outcomes.append(Outcome(receiver_name(index, url), error or None, not error and url not in due))
    return outcomes


def _message(config: Config, problem: Finding, receipt: Receipt) -> Message:
    missed = sorted(receipt.missed.difference([topic_of(problem)], receipt.problems))
    return status_message(config.external_url, [problem], (), is_new=True, missed=missed)


def _is_due(receipt: Receipt, problem: Finding, now: float) -> bool:
    topic = topic_of(problem)
    if topic in receipt.missed:
        return is_retry_due(receipt, now)
    return not is_told(receipt, problem) or is_reminder_due(receipt, now)
