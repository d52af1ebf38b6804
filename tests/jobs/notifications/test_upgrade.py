"""The findings and receipts that earlier releases have stored."""

from pathlib import Path

import msgspec
import pytest
from msgspec.structs import asdict, replace

from callfs.jobs.notifications.receipts import Receipt
from callfs.jobs.notifications.rules import FLAPPING_SECONDS, Sightings, is_told, plan, refresh, signature_of
from callfs.migrations.findings import decode_finding
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import warning
from tests.jobs.notifications.sample_problems import receipt_after, sample_problems

LINES = (Path(__file__).parents[2] / "data/notifications-0.5.0.jsonl").read_bytes().splitlines()


@pytest.fixture(scope="module")
def cases():
    """Return each problem in new words, the same as 0.5.0 stored it, and that version's receipt."""
    recorded = [msgspec.json.decode(each, type=tuple[dict, Receipt]) for each in LINES]
    return [
        (replace(new, text="other words", next_step="other advice"), old, receipt)
        for new, (old, receipt) in zip(sample_problems(), recorded, strict=True)
    ]


def stay_silent(receipt, problem):
    """Check that a sender has nothing to say while a problem lasts, and return its receipt."""
    seen = Sightings(0)
    for seconds in (0, 60, 2 * FLAPPING_SECONDS):
        seen.add([problem], seconds)
        receipt = refresh(receipt, seen)
        assert plan(receipt, seen, seconds, "http://a", "", False) is None, problem
    return receipt


def test_the_signatures_are_those_of_0_7_0():
    assert signature_of(warning(Code.DISK_LOW, about(Kind.DISK, "a"), "text", "step", "cause")) == "5a44004c"


def test_a_receipt_of_0_7_0_repeats_nothing_and_resolves_nothing(cases):
    """It also holds the signatures of 0.5.0, which are forgotten."""
    for new, _, receipt in cases:
        both = {topic: each | {signature_of(new)} for topic, each in receipt.problems.items()}
        assert stay_silent(replace(receipt, problems=both), new).problems == receipt_after(new).problems


def test_a_receipt_of_0_5_0_repeats_a_problem_once(cases):
    for new, _, receipt in cases:
        seen = Sightings(0)
        seen.add([new], 0)
        planned = plan(receipt, seen, 0, "http://a", "", True)
        assert stay_silent(planned.receipt, new).problems == receipt_after(new).problems


def test_every_change_that_was_news_still_is(cases):
    for first, _, old_receipt in cases:
        new_receipt = receipt_after(first)
        for second, _, other in cases:
            is_same = (first.code, first.variant, old_receipt.problems) == (
                second.code,
                second.variant,
                other.problems,
            )
            assert is_told(new_receipt, second) == is_same, (first, second)


def test_an_alarm_of_0_5_0_keeps_its_subject_and_its_texts(cases):
    for new, stored, _ in cases:
        old = decode_finding(stored)
        assert (old.subject.kind, old.subject.label) == (new.subject.kind, new.subject.label)
        assert (old.code, old.verdict, old.alarm) == (Code.UNCLASSIFIED, new.verdict, new.alarm)
        assert (old.text, old.next_step) == (stored["text"], stored["next_step"])


def test_an_alarm_of_0_7_0_and_a_new_one_are_decoded_whole(cases):
    for new, _, _ in cases:
        kind, name, label = new.subject
        flat = asdict(new) | {"subject": label, "subject_kind": kind, "subject_name": name, "recorded_step": ""}
        for stored in (flat, msgspec.to_builtins(new)):
            assert decode_finding(msgspec.msgpack.decode(msgspec.msgpack.encode(stored))) == new
