"""The daily, weekly and monthly rules of the rotation."""

import re
from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path

import pytest

from callfs.cli.backups.order import Order
from callfs.cli.backups.planning import complete, read_earlier
from callfs.cli.setup import service
from callfs.cli.setup.backups import Retention
from callfs.config.schema import Config
from callfs.offline.backup.retention import select_kept
from callfs.offline.backup.rotation import prune_backups
from callfs.offline.generation import METADATA, About, Periods
from tests.cli.backups.test_making import Node, damage, saved

NIGHTLY = Periods(7, 4, 12)


def manifests(times):
    return [
        About(instance_id="n", store_id="s", at=int(time.timestamp()) * 10**6, sequence=number)
        for number, time in enumerate(times, 1)
    ]


def every(days, count, first="2025-01-01T04:00Z"):
    return [datetime.fromisoformat(first) + timedelta(days * number) for number in range(count)]


def kept(times, periods, last=1, zone=UTC):
    return [f"{times[index]:%F}" for index in sorted(select_kept(manifests(times), last, periods, zone))]


def rotations(times, periods):
    """Yield the sequence numbers that remain after each backup."""
    series = []
    for each in manifests(times):
        series.append(each)
        series = [series[index] for index in sorted(select_kept(series, 1, periods, UTC))]
        yield {each.sequence for each in series}


def test_the_rules_overlap():
    assert kept(every(1, 100), Periods(2, 3, 3)) == [
        *("2025-02-28", "2025-03-30", "2025-03-31", "2025-04-06", "2025-04-09", "2025-04-10")
    ]


def test_only_periods_with_a_backup_count():
    assert kept(every(7, 9), Periods(daily=2)) == ["2025-02-19", "2025-02-26"]
    assert kept(every(92, 5), Periods(monthly=2)) == ["2025-10-04", "2026-01-04"]


def test_the_last_of_a_day_is_kept_and_the_newest_in_addition():
    series = manifests(every(0.25, 12, "2025-01-01T00:00Z"))
    assert select_kept(series, 1, Periods(daily=2), UTC) == {7, 11}
    assert select_kept(series, 3, Periods(daily=2), UTC) == {7, 9, 10, 11}
    assert select_kept(series, 1, Periods(daily=2), timezone(timedelta(hours=-1))) == {8, 11}


def test_the_oldest_is_kept_while_a_rule_has_room():
    assert kept(every(1, 40), Periods(monthly=3)) == ["2025-01-01", "2025-01-31", "2025-02-09"]


def test_a_week_spans_the_new_year():
    assert kept(every(1, 14, "2024-12-21T04:00Z"), Periods(weekly=2)) == ["2024-12-29", "2025-01-03"]


@pytest.mark.full_if(nights=3)
@pytest.mark.parametrize("nights", [1, 3, 45])
@pytest.mark.parametrize("error_days", [-20_000, -400, -31, 10, 31, 365, 27_000])
@pytest.mark.full_if(error_days=[-400, 365])
def test_a_wrong_clock_expires_no_earlier_backup(error_days, nights):
    right = every(1, 900)
    for first in (400, 422):
        wrong = [time + timedelta(error_days * (first <= n < first + nights)) for n, time in enumerate(right)]
        for expected, actual in zip(rotations(right, NIGHTLY), rotations(wrong, NIGHTLY), strict=True):
            # The last backup before the jump stands for its week and its month.
            assert {each for each in expected if each < first - 31} <= actual
            assert len(actual) <= 40
        assert actual == expected, "the spare backups do not expire"


@pytest.fixture
def node(tmp_path):
    node = Node(tmp_path, "node-1", tmp_path / "backups")
    node.write("/f", b"content")
    return node


def back_up(node, day, periods=Periods()):
    node.days, making = day - 1, node.making()
    making.periods = periods
    making.prefetch()
    return node.finish(making)


def test_an_unusable_backup_does_not_stand_for_its_month(node):
    made = [back_up(node, day, Periods(monthly=2)) for day in (5, 10, 15, 20, 25, 35)]
    (made[4] / METADATA).write_text("{")
    prune_backups(node.backups, 1, node.name)
    assert sorted(node.backups.iterdir()) == made[3:]


def test_the_last_intact_copy_of_a_file_in_a_monthly_backup_is_kept(node):
    made = [back_up(node, day) for day in (15, 20, 25)]
    damage(made[2], "/f")
    del node.contents["/f"]
    made.append(back_up(node, 35, Periods(monthly=2)))
    prune_backups(node.backups, 1, node.name)
    assert (sorted(node.backups.iterdir()), saved(made[1], "/f")) == (made[1:], b"content")


def test_a_backup_without_options_has_the_jobs_rules_but_only_those_of_its_store(node):
    config = Config()
    order = Order(node.backups, node.name, 7, Periods(), 1, None, None, None, None, True, has_own_rules=False)

    def rules(store_id):
        planned = complete(order, config, [], read_earlier(node.backups, node.name, store_id))
        return Retention(planned.keep, planned.periods)

    unit = (Path(service.__file__).parent / "units/callfs-backup.service").read_text()
    nightly = Retention.of_unit({"BACKUP_KEEP": re.search(r"BACKUP_KEEP=(.*)", unit)[1]})
    assert rules(node.store) == nightly == Retention(7, NIGHTLY)
    back_up(node, 5, Periods(monthly=24))
    assert (rules(node.store), rules("d" * 32)) == (Retention(7, Periods(7, 4, 24)), nightly)
    back_up(node, 6, Periods())
    assert rules(node.store) == nightly
