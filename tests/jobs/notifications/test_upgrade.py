"""Notifications across releases, with findings and receipts that the real version 0.5.0 has produced."""

import hashlib
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from callfs.jobs.notifications import legacy_advice
from callfs.jobs.notifications.receipts import Receipt
from callfs.jobs.notifications.rules import FLAPPING_SECONDS, Sightings, is_told, plan, refresh
from callfs.storage import finding_identity
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.finding_format import EncodedFinding
from callfs.storage.finding_identity import acme_failure
from callfs.storage.findings import warning
from tests.jobs.notifications.sample_problems import receipt_after, sample_problems

LINES = (Path(__file__).parents[2] / "data/notifications-0.5.0.jsonl").read_bytes().splitlines()


@pytest.fixture(scope="module")
def cases():
    """Return each problem in new words, the same from a peer with 0.5.0, and that peer's receipt."""
    recorded = [msgspec.json.decode(each, type=tuple[EncodedFinding, Receipt]) for each in LINES]
    return [
        (replace(new, text="other words", next_step="other advice"), old.decode(), receipt)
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


def test_an_upgrade_repeats_nothing_and_resolves_nothing(cases):
    for new, old, receipt in cases:
        assert stay_silent(stay_silent(receipt, old), new).problems == receipt_after(new).problems


def test_an_old_sender_finds_its_signatures_in_new_receipts(cases):
    for new, _, receipt in cases:
        ((topic, signatures),) = receipt.problems.items()
        assert signatures <= receipt_after(new).problems[topic], new


def test_the_same_changes_are_news_as_before(cases):
    for first, _, old_receipt in cases:
        new_receipt = receipt_after(first)
        for second, _, other in cases:
            was_told = old_receipt.problems == other.problems
            assert is_told(old_receipt, second) == is_told(new_receipt, second) == was_told, (first, second)


def test_the_findings_of_old_nodes_are_understood(cases):
    for new, old, _ in cases:
        assert (old.subject.kind, old.subject.label) == (new.subject.kind, new.subject.label)
        assert old.code is (new.code if new.code is Code.ASSESSMENT_INCOMPLETE else Code.UNCLASSIFIED)
        if new.subject.kind is Kind.NODE:
            assert old.subject == new.subject


def test_setup_explains_a_failed_order_of_either_release(cases):
    new, old, _ = next(each for each in cases if each[0].code is Code.ACME_FAILED)
    for each in (new, old):
        error, remedy = acme_failure(msgspec.to_builtins(each))
        assert (error.endswith("(x)"), remedy) == (True, "free the port")


def test_encoded_findings_only_gain_fields(cases):
    for (new, _, _), line in zip(cases, LINES, strict=True):
        sent = msgspec.json.encode(EncodedFinding.of(new))
        assert msgspec.json.decode(sent, type=EncodedFinding).decode() == new
        old = msgspec.json.decode(line)[0] | {"text": new.text, "next_step": new.next_step, "details": new.details}
        assert old.items() <= msgspec.json.decode(sent).items()


def test_a_code_of_a_later_release_keeps_its_identity(monkeypatch):
    problem = warning(Code.SANDBOX_UNAVAILABLE, about(Kind.MD_ARRAY, "md0"), "text", "step", "cause")
    monkeypatch.delitem(finding_identity.CODES, problem.code)
    monkeypatch.delitem(finding_identity._KINDS, problem.subject.kind)
    received = EncodedFinding.of(problem).decode()
    assert (received.code, received.subject.kind) == (Code.UNCLASSIFIED, Kind.OTHER)
    assert receipt_after(received) == receipt_after(problem)


def test_a_search_and_replace_has_not_changed_the_legacy_advice():
    assert hashlib.sha256(msgspec.json.encode(legacy_advice._ADVICE)).hexdigest()[:8] == "c242de24"
