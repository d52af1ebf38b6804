"""A backup covers all nodes, unless an option or its directory says otherwise, or that is impossible."""

import os
import re
import shlex
from contextlib import closing
from pathlib import Path

import pytest

from callfs.offline.generation import CLUSTER, generations, read_manifest
from tests.acceptance import test_full_backup_disk
from tests.acceptance.test_backup import command
from tests.acceptance.test_backup_gaps import backup_finding, without_a_choice
from tests.acceptance.test_cluster_recovery import CODED, PLAIN, SETTINGS, running, succeeds
from tests.support.daemon import callfs
from tests.support.mounts import SmallDisk
from tests.support.waiting import eventually

pytestmark = [pytest.mark.timeout(140), pytest.mark.slow]


@pytest.fixture
def site(tmp_path):
    with running(tmp_path, "raft") as site:
        yield site


def kinds(backups):
    return [read_manifest(each).instance_id for each in generations(Path(backups))]


def test_a_backup_has_all_nodes_and_a_stopped_node_saves_itself(site, tmp_path):
    first = site.nodes[0]
    succeeds(first, "backup", site.backups)
    assert callfs("restore", site.backups, "--to", str(tmp_path / "tree")).returncode == 0
    assert {path: Path(f"{tmp_path}/tree{path}").read_bytes() for path in CODED | PLAIN} == CODED | PLAIN

    first.terminate()
    succeeds(first, "backup", "--this-node", str(tmp_path / "own"))
    done = command(first, "backup", "--keep=1", site.backups)
    assert (done.returncode, "Everything else was backed up" in done.stderr) == (1, True)
    assert kinds(site.backups) == [CLUSTER, "node-1"]
    restored = callfs("restore", site.backups, "--to", str(tmp_path / "part"))
    assert (restored.returncode, "last one of the cluster" in restored.stderr) == (1, True)

    assert "start this node's daemon" in backup_finding(first.start())["next_step"]
    succeeds(first, "backup", "--keep=1", site.backups)
    assert kinds(site.backups) == [CLUSTER]
    assert backup_finding(first)["code"] not in ("backup_incomplete", "backup_failed", "backup_gone")
    succeeds(first, "backup", "--prune", "--keep=1", site.backups)


def test_a_stand_in_does_not_displace_a_backup_of_the_cluster(site):
    first = site.nodes[0]
    succeeds(first, "backup", "--keep=2", site.backups)
    first.terminate()
    assert command(first, "backup", "--keep=2", site.backups).returncode == 1
    succeeds(first.start(), "backup", "--keep=2", site.backups)
    assert kinds(site.backups) == [CLUSTER, "node-1", CLUSTER]


def test_a_directory_of_one_node_keeps_its_scope(site):
    first = site.nodes[0]
    without_a_choice(first, site.backups, "--this-node")
    for _ in range(2):
        done = command(first, "backup", site.backups)
        assert (done.returncode, "add --cluster" in done.stderr) == (1, True)
    assert "add --cluster" in backup_finding(first)["next_step"]
    succeeds(first, "backup", "--cluster", site.backups)
    succeeds(first, "backup", site.backups)
    assert kinds(site.backups) == ["node-1"] * 3 + [CLUSTER] * 2
    assert backup_finding(first)["code"] not in ("backup_incomplete", "backup_failed")


def test_one_exclusion_does_not_add_the_other_nodes_to_later_runs(site):
    first = site.nodes[0]
    without_a_choice(first, site.backups, "--this-node")
    succeeds(first, "backup", "--this-node", site.backups)
    done = command(first, "backup", site.backups)
    assert (done.returncode, "add --cluster" in done.stderr) == (1, True)
    assert kinds(site.backups) == ["node-1"] * 3


@pytest.mark.root
def test_a_disk_that_is_too_small_for_the_cluster_gets_this_node(site, tmp_path):
    first = site.nodes[0]
    assert first.client().put("/large", os.urandom(6_000_000), "erasure=true").status == 201
    (tmp_path / "disk").mkdir()
    with closing(SmallDisk(tmp_path / "disk", 5_000_000)) as disk:
        for _ in range(2):
            done = test_full_backup_disk.command(first, disk, "backup", "--keep=1", str(disk.folder))
            assert (done.returncode, "other nodes, for which" in done.stderr) == (1, True), done.stderr
            assert kinds(disk.inside) == ["node-1"]
        assert "free up at least" in backup_finding(first)["next_step"]


@pytest.fixture
def disk(tmp_path):
    (tmp_path / "disk").mkdir()
    with closing(SmallDisk(tmp_path / "disk", 16_000_000)) as disk:
        yield disk


def back_up_to(disk, node):
    return test_full_backup_disk.command(node, disk, "backup", str(disk.folder))


@pytest.mark.root
def test_the_advised_room_is_enough_for_the_cluster(site, disk):
    first = site.nodes[0]
    assert first.client().put("/large", os.urandom(8_000_000), "erasure=true").status == 201
    disk.fill(2_000_000)
    done = back_up_to(disk, first)
    assert done.returncode == 1, done.stderr
    number, unit = re.search(r"free up at least ([\d.]+) ?(Mi?B)", done.stderr).groups()
    ballast = disk.inside / "ballast"
    os.truncate(ballast, ballast.stat().st_size - int(float(number) * {"MB": 10**6, "MiB": 2**20}[unit]))
    assert back_up_to(disk, first).returncode == 0


@pytest.mark.root
def test_a_stand_in_advises_to_prune_the_backups_of_the_cluster(tmp_path, disk, monkeypatch):
    monkeypatch.setitem(SETTINGS["backend"], "garbage_delay", 0)
    with running(tmp_path, "raft") as site:
        first = site.nodes[0]

        def change():
            replaced = set(first.blobs()) - constant
            assert first.client().put("/changing", os.urandom(2_000_000), "erasure=true").status in (200, 201)
            eventually(lambda: not any(each.exists() for each in replaced), within_seconds=30, what="the deletion")

        constant = set(first.blobs())
        for _ in range(4):
            change()
            assert back_up_to(disk, first).returncode == 0
        change()
        disk.fill(1_600_000)
        done = back_up_to(disk, first)
        assert (done.returncode, kinds(disk.inside)) == (1, [CLUSTER] * 4 + ["node-1"]), done.stderr
        advised = re.search(r"callfs (backup --prune --cluster .*?/disk)\b", backup_finding(first)["next_step"])
        assert advised, done.stderr
        assert test_full_backup_disk.command(first, disk, *shlex.split(advised[1])).returncode == 0
        assert back_up_to(disk, first).returncode == 0
