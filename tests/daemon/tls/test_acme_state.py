"""The schedule and the stored certificate of automatic HTTPS."""

import pytest

from callfs.cli.tls import self_signed_pair
from callfs.jobs.health.acme import AcmeState, Attempts, Issued, Request, describe, parse_issued

REQUEST = Request("https://127.0.0.1/dir", frozenset(["files.example.org"]))
DAY = 86400


def state(days=None, request=REQUEST, **attempts):
    return AcmeState(REQUEST, days and Issued(request, 0, days * DAY), Attempts("", **attempts))


@pytest.mark.parametrize("days", [6, 90])
def test_renewal_after_two_thirds(days):
    assert state(days).next_order_at(1) == days * DAY * 2 / 3
    assert not describe(state(days), days * DAY * 0.66).needs_action
    assert describe(state(days), days * DAY).needs_action


def test_other_names_are_ordered_at_once():
    changed = state(90, Request(REQUEST.directory_url, frozenset(["old.example.org"])))
    assert (changed.next_order_at(1), describe(changed, 1).details["state"]) == (1, "pending")


def test_delays():
    assert [state().delay_seconds(count) for count in (1, 2, 3, 10, 5000)] == [120, 240, 480, DAY / 2, DAY / 2]
    assert state(6).delay_seconds(10) == 2 * DAY / 10


def test_a_delay_from_a_clock_that_was_ahead_is_ignored():
    delayed = state(started_at=1000, next_at=1120)
    assert (delayed.next_order_at(1001), delayed.next_order_at(5)) == (1120, 5)


def test_certificate_for_another_key():
    (certificate, key), (_, other_key) = (self_signed_pair(["files.example.org"], 1) for _ in range(2))
    head = '{"directory_url": "https://127.0.0.1/dir", "domains": ["files.example.org"]}\n'
    assert parse_issued((head + key + certificate).encode()).request == REQUEST
    with pytest.raises(ValueError, match="another key"):
        parse_issued((head + other_key + certificate).encode())
