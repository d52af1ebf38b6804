"""The records of a scheduled backup's failure, and of a lack of room."""

import re
from pathlib import Path

import pytest

from callfs.cli.backups import pruning
from callfs.cli.backups.order import Order
from callfs.cli.setup.backups import has_backup
from callfs.config.schema import BackendConfig, Config
from callfs.jobs.health.backups import check_backups, check_scheduled_backup
from callfs.jobs.health.last_backup import LastBackup, read_backups, record_backup, record_failure, record_shortage
from callfs.jobs.notifications.rules import is_told
from callfs.offline.backup import space
from callfs.offline.generation import Periods
from tests.cli.backups.test_making import Node
from tests.jobs.notifications.sample_problems import receipt_after
from tests.support.advice import follows_advice


@pytest.fixture
def config(tmp_path):
    return Config(backend=BackendConfig(localfs_root_path=tmp_path))


def back_up(config, directory, scope="node", is_scheduled=False):
    at = 1 + max((each.at for each in read_backups(config)), default=0)
    (directory / str(at)).mkdir(parents=True)
    backup = LastBackup(at=at, store_id="", scope=scope, destination=f"{directory}/{at}")
    record_backup(config, backup, is_scheduled=is_scheduled)


def problems(config):
    recorded, _ = check_backups({"a": read_backups(config)}, ["a"], 100, 3600, False)
    return [each for each in (recorded, *check_scheduled_backup(config)) if each.needs_action]


@pytest.mark.parametrize("scope", ["node", "cluster"])
@pytest.mark.parametrize("run", ["first", "later", "not started"])
@pytest.mark.parametrize("end", ["nightly", "moved"])
def test_a_backup_by_hand_to_another_directory_does_not_hide_a_failure(config, tmp_path, run, scope, end):
    nightly = tmp_path / "nightly"
    if run != "first":
        back_up(config, nightly, is_scheduled=True)
    if run == "not started":
        record_failure(config, None, "no room")
    else:
        record_failure(config, nightly, "no room", is_scheduled=True)
    for _ in range(2):
        back_up(config, tmp_path / "usb", scope)
        assert ["no room" in each.text for each in problems(config)] == [True]
        assert not has_backup(config, nightly)
        record_failure(config, tmp_path / "usb", "unplugged")
    back_up(config, tmp_path / end, is_scheduled=end == "moved")
    assert problems(config) == []


@follows_advice("callfs.jobs.health.last_backup", "if the backups have moved")
def test_moving_the_backups_without_the_timer(config, tmp_path):
    back_up(config, tmp_path / "old")
    record_failure(config, tmp_path / "old", "no room")
    back_up(config, tmp_path / "new")
    [finding] = problems(config)
    Path(re.search(r"for good, delete (\S+);", finding.next_step)[1]).unlink()
    back_up(config, tmp_path / "new")
    assert problems(config) == []


@pytest.mark.parametrize("has_failed", [False, True])
def test_another_remedy_is_notified_but_another_wording_is_not(config, tmp_path, has_failed):
    def problem(kind, remedy, name="nightly"):
        back_up(config, tmp_path / name, is_scheduled=True)
        if has_failed:
            record_failure(config, tmp_path / name, "no room", remedy, cause=kind)
        else:
            record_shortage(config, tmp_path / name, "little room", remedy, kind)
        [found] = problems(config)
        return found

    receipt = receipt_after(problem("prune", "prune nightly"))
    assert is_told(receipt, problem("prune", "remove old backups"))
    assert not is_told(receipt, problem("free_space", "free up space"))
    assert not is_told(receipt, problem("prune", "prune usb", "usb"))


@pytest.mark.parametrize(
    ("needed", "advice", "kind"),
    [(150_000, "--keep 1 .* remove 1 old", "prune"), (250_000, "; free up", "prune_insufficient")],
)
def test_the_advice_does_not_count_a_backup_that_is_held_back(tmp_path, monkeypatch, capsys, needed, advice, kind):
    node = Node(tmp_path, "node-1", tmp_path / "backups")
    node.write("/lost", b"l" * 400_000)
    node.write("/shared", b"s" * 400_000)
    held = node.backup()[1]
    node.write("/brief", b"b" * 200_000)
    middle = node.backup()[1]
    del node.contents["/shared"], node.contents["/brief"]
    newest = node.backup()[1]
    for each in (middle, newest):
        (each / node.blob("/lost").relative_to(node.root)).unlink()
    monkeypatch.setattr(space, "_free", lambda _: 0)
    monkeypatch.setattr(space, "_reserve", lambda _: needed)
    order = Order(
        directory=node.backups,
        instance_id=node.name,
        keep=2,
        periods=Periods(),
        verify_every=1,
        include_s3=None,
        secrets=None,
        keys=None,
        settings=None,
        offsite=None,
        omits_secrets=True,
    )
    assert pruning.run_prune(config := Config(backend=BackendConfig(localfs_root_path=None)), order) == 0
    assert re.search(f"(?s)Kept {re.escape(str(held))}.*{advice}", capsys.readouterr().err)
    assert pruning.advise_after_pruning(config, order).kind == kind
