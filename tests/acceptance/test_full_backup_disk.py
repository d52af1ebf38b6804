"""Backups to a file system that really fills up."""

import os
import re
import shlex
import sys
from contextlib import closing

import pytest

from callfs.client import Client
from callfs.offline.generation import generations
from tests.acceptance.test_repair import rot
from tests.support.advice import follows_advice
from tests.support.daemon import child_environment
from tests.support.encryption import enable
from tests.support.forking import run
from tests.support.mounts import SmallDisk
from tests.support.waiting import eventually

pytestmark = pytest.mark.root
SIZE = 900_000


@pytest.fixture
def disk(tmp_path):
    (tmp_path / "disk").mkdir()
    with closing(SmallDisk(tmp_path / "disk", int(3.6 * SIZE))) as disk:
        yield disk


@pytest.fixture
def node(start_daemon):
    return start_daemon({"backend": {"garbage_delay": 0}})


def command(node, disk, *arguments):
    words = [*disk.wrapper, sys.executable, "-m", "callfs", *arguments, "-c", str(node.config_path)]
    return run(words, environment=child_environment(None))


def night(node, disk, *options):
    replaced = node.blobs_of(node.client().get("/changing").body)
    node.client().put("/changing", os.urandom(SIZE))
    eventually(lambda: not any(each.exists() for each in replaced))
    return command(node, disk, "backup", *options, str(disk.folder))


def finding(node):
    with Client(node.origin, node.internal_secret) as admin:
        return next(each for each in admin.status()["findings"] if each["subject_kind"] == "backup")


def prune_as_advised(node, disk):
    assert (
        command(
            node,
            disk,
            *shlex.split(re.search(r"callfs (backup --prune .*?/disk)\b", finding(node)["next_step"])[1]),
        ).returncode
        == 0
    )


@follows_advice("callfs.jobs.health.backups", "The next backup measures the room again")
@pytest.mark.parametrize("scope", [(), pytest.param(("--cluster",), marks=pytest.mark.full)])
def test_a_full_disk_is_announced_and_is_no_dead_end(node, disk, scope):
    assert ["filling up" in night(node, disk, *scope).stderr for _ in range(3)] == [False, True, True]
    assert f"{disk.folder} is filling up" in finding(node)["text"]
    made = generations(disk.inside)
    assert night(node, disk, *scope).returncode == 1
    assert f"the backup disk of {disk.folder} is full" in finding(node)["text"]
    assert sorted(disk.inside.iterdir()) == made

    assert night(node, disk, *scope, "--keep", "2").returncode == 0
    newest = generations(disk.inside)[-1]
    prune_as_advised(node, disk)
    assert generations(disk.inside) == [newest]
    assert finding(node)["code"] not in ("backup_failed", "backup_job_failed", "backup_disk_low")


def test_pruning_needs_no_space_and_keeps_the_last_intact_copy(node, disk):
    node.client().put("/constant", b"c" * 5000)
    for _ in range(3):
        assert night(node, disk).returncode == 0
    _, middle, newest = generations(disk.inside)
    rot(newest / node.blob_of(b"c" * 5000).relative_to(node.root))
    disk.fill()
    assert command(node, disk, "backup", "--prune", str(disk.folder)).returncode == 2
    assert command(node, disk, "backup", "--prune", "--keep", "1", str(disk.folder)).returncode == 0
    assert generations(disk.inside) == [middle, newest]


def test_a_rewrite_needs_room_for_the_next_backup(node, disk, tmp_path):
    assert night(node, disk).returncode == 0
    disk.fill(SIZE // 2)
    enable(tmp_path / "saved.keys", node)
    blobs = node.blobs()
    refused = command(node, disk, "encryption", "rewrite")
    assert (refused.returncode, f"backup disk of {disk.folder}" in refused.stderr, node.blobs()) == (1, True, blobs)
    assert command(node, disk, "encryption", "rewrite", "--force").returncode == 0


@pytest.mark.moto
@pytest.mark.parametrize("scope", [(), ("--cluster",)])
def test_a_bucket_that_does_not_fit_is_left_out(start_daemon, new_bucket, disk, scope):
    node = start_daemon(new_bucket().settings(default_backend="localfs"))

    def write_to_bucket(path, content):
        assert node.client().put(path, content, "backend=s3").status == 201

    def back_up():
        return command(node, disk, "backup", "--keep=1", *scope, str(disk.folder))

    write_to_bucket("/first", content := os.urandom(SIZE))
    for number in range(4):
        write_to_bucket(f"/same-{number}", content)
    assert back_up().returncode == 0, "equal content needs room only once"
    (complete,) = generations(disk.inside)
    disk.fill(SIZE // 2)
    assert back_up().returncode == 0, "saved objects need no room"
    (complete,) = generations(disk.inside)

    write_to_bucket("/second", os.urandom(SIZE))
    for number in range(3):
        # A file that moves to the bucket must not keep each backup that has it.
        if number:
            assert node.client("carol").patch(f"/local-{number - 1}", backend="s3").status == 200
        node.client().stored(f"/local-{number}", local := os.urandom(20_000))
        done = back_up()
        assert (done.returncode, "has no room" in done.stderr) == (1, True)
        first, newest = generations(disk.inside)
        assert (first, [each.read_bytes() for each in newest.glob("blobs/*/*")]) == (complete, [local])
    assert (finding(node)["needs_action"], "free up at least" in finding(node)["next_step"]) == (True, True)

    disk.free()
    assert back_up().returncode == 0
    assert len(generations(disk.inside)) == 1
    assert finding(node)["code"] not in ("backup_failed", "backup_incomplete")
