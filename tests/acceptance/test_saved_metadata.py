"""The copy of the metadata that an upgrade saves, and what the node and the commands promise meanwhile."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from itertools import count

import pytest

from callfs.offline.saved_metadata import SavedMetadata
from tests.acceptance.test_backup import command
from tests.acceptance.test_workers_by_default import NO_PROCESSES, SERVER
from tests.support.disk_calls import DiskCalls

COPY = "db-before-upgrade"


def write_store(directory, version, names=("db", "db-wal", "identity.json")):
    for name in names:
        (directory / name).write_text(f"{name} {version}")
    return SavedMetadata(directory / "db", directory)


def files_in(directory):
    return {each.name: each.read_text() for each in directory.iterdir() if each.is_file()}


def test_each_state_is_durable_before_the_next(tmp_path):
    copy = write_store(tmp_path, 1)
    with DiskCalls(tmp_path) as calls:
        copy.save()
    copies = [f"{COPY}/{name}.copy" for name in ("db", "db-wal", "identity.json")]
    assert [each.path for each in calls.of("fsync")] == [*copies, COPY, ".", f"{COPY}/saved.new", COPY]

    write_store(tmp_path, 2)
    with DiskCalls(tmp_path) as calls:
        copy.restore()
        copy.discard()
    assert calls.seen[:17] == [
        *(("rename", f"{COPY}/restoring"), ("fsync", COPY)),
        *(("unlink", "db-wal"), ("fsync", ".")),
        *(("rename", "db"), ("fsync", "."), ("fsync", COPY)),
        *(("rename", "db-wal"), ("fsync", "."), ("fsync", COPY)),
        *(("fsync", "identity.json.new"), ("rename", "identity.json"), ("fsync", ".")),
        *(("unlink", copies[2]), ("fsync", COPY)),
        *(("unlink", f"{COPY}/restoring"), ("fsync", COPY)),
    ]


@pytest.mark.parametrize(
    "names", [("db", "identity.json"), ("db", "db-wal", "identity.json")], ids=["stopped", "killed"]
)
def test_a_restore_continues_after_any_interruption(tmp_path, monkeypatch, names):
    for step in count():
        (directory := tmp_path / str(step)).mkdir()
        copy = write_store(directory, 1, names)
        before, remaining = files_in(directory), iter(range(step))
        copy.save()
        write_store(directory, 2, ("db", "db-wal", "db-shm", "identity.json"))
        is_complete = False
        with monkeypatch.context() as patch, suppress(StopIteration):
            patch.setattr(os, "fsync", lambda _fd, remaining=remaining: next(remaining))
            copy.restore()
            is_complete = True
        assert (copy.is_restoring, copy.is_saved) == (True, False)
        copy.restore()
        assert files_in(directory) == before
        if is_complete:
            break


def test_nothing_is_changed_for_good_until_the_node_is_ready(start_daemon):
    node = start_daemon()
    node.client().stored("/file", os.urandom(200_000))
    assert node.terminate() == 0
    # A newer version might fail to read an older one's upload, and take it for such a leftover.
    leftovers = [node.root / name / ("0" * 26) for name in ("staging", "uploads")]
    for path in leftovers:
        path.parent.mkdir(exist_ok=True)
        path.write_text("content")
    (copy := SavedMetadata(node.database, node.root)).save()

    for arguments in (
        ("fsck", "--repair"),
        ("fsck", "--adopt-unclaimed"),
        ("backup", str(node.folder / "backups")),
    ):
        done = command(node, *arguments)
        assert (done.returncode, "an upgrade is unfinished" in done.stderr) == (1, True), done.stderr

    node.write_config({"server": {"workers": 2}})
    node.launch(launcher=(sys.executable, "-c", SERVER.format(before=NO_PROCESSES)))
    assert (node.wait_ended(), "the worker processes can't start" in node.log_text()) == (1, True)
    assert (copy.is_saved, [each.exists() for each in leftovers]) == (True, [True, True])

    copy.restore()
    status, said = node.refuses_to_start()
    assert (status, "run 'callfs setup' to finish it" in said) == (1, True)

    copy.save()
    assert len(node.start().client().content("/file")) == 200_000
    assert not any(each.exists() for each in (copy.directory, *leftovers))
