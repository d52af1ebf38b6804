"""The copy of the metadata that an upgrade saves, and what the node and the commands promise meanwhile."""

import json
import os
import shutil
import sqlite3
import sys
from contextlib import closing, suppress
from itertools import count

import pytest

from callfs.backends.localfs.identity import ENCRYPTED_VERSION
from callfs.formats import FORMAT
from callfs.offline.saved_metadata import SavedMetadata
from tests.acceptance.test_backup import command
from tests.acceptance.test_workers_by_default import NO_PROCESSES, SERVER
from tests.support.disk_calls import DiskCalls

COPY, PENDING = "db-before-upgrade", f"db-upgrade-to-{FORMAT}"


def write_store(directory, schema, row, layout=1, is_killed=True):
    """Add a row, as a program with these formats would. A killed one leaves its changes only in the log."""
    (directory / "identity.json").write_text(json.dumps({"version": layout}))
    with closing(sqlite3.connect(directory / "db")) as database:
        database.executescript(
            "PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS rows (name);"
            f"INSERT INTO rows VALUES ('{row}'); PRAGMA user_version = {schema}"
        )
        left = files_in(directory) if is_killed else {}
    for name, content in left.items():
        (directory / name).write_bytes(content)
    return SavedMetadata(directory / "db", directory)


def files_in(directory):
    files = (each for each in directory.iterdir() if each.is_file() and each.name not in ("db-shm", PENDING))
    return {each.name: content for each in files if (content := each.read_bytes())}


def test_each_state_is_durable_before_the_next(tmp_path):
    copy = write_store(tmp_path, 1, "old")
    with DiskCalls(tmp_path) as calls:
        copy.save()
    copies = [f"{COPY}/{name}.copy" for name in ("db", "db-wal", "identity.json")]
    markers = [f"{COPY}/saved.new", COPY, f"{PENDING}.new", "."]
    assert [each.path for each in calls.of("fsync")] == [*copies, COPY, ".", *markers]

    with DiskCalls(tmp_path) as calls:
        copy.mark_opened()
    assert [each.path for each in calls.of("fsync")] == [COPY, *copies, COPY, f"{COPY}/opened.new", COPY]

    write_store(tmp_path, 2, "new", layout=2)
    with DiskCalls(tmp_path) as calls:
        copy.restore()
        copy.discard()
    assert calls.seen[:19] == [
        *(("rename", f"{COPY}/restoring"), ("fsync", COPY)),
        *(("unlink", "db"), ("fsync", ".")),
        *(("fsync", "identity.json.new"), ("rename", "identity.json"), ("fsync", ".")),
        *(("unlink", copies[2]), ("fsync", COPY)),
        *(("rename", "db-wal"), ("fsync", "."), ("fsync", COPY)),
        *(("rename", "db"), ("fsync", "."), ("fsync", COPY)),
        *(("unlink", PENDING), ("fsync", ".")),
        *(("unlink", f"{COPY}/restoring"), ("fsync", COPY)),
    ]


@pytest.mark.parametrize("is_killed", [False, True], ids=["stopped", "killed"])
def test_a_restore_continues_after_any_interruption(tmp_path, monkeypatch, is_killed):
    for step in count():
        (directory := tmp_path / str(step)).mkdir()
        copy = write_store(directory, 1, "old", is_killed=is_killed)
        before, remaining = files_in(directory), iter(range(step))
        copy.save()
        copy.mark_opened()
        write_store(directory, 2, "new", layout=2)
        migrated, is_complete = files_in(directory), False
        with monkeypatch.context() as patch, suppress(StopIteration):
            patch.setattr(os, "fsync", lambda _fd, remaining=remaining: next(remaining))
            copy.restore()
            is_complete = True
        assert (copy.is_restoring, copy.is_saved) == (True, False)
        # The previous program would accept changes to a mixture, and the next call would discard them.
        assert not copy.database.exists() or files_in(directory) in (before, migrated)
        copy.restore()
        assert files_in(directory) == before
        if is_complete:
            break


@pytest.mark.parametrize("is_killed", [False, True], ids=["stopped", "killed"])
@pytest.mark.parametrize(
    "runs",
    [
        "old",
        "old-migrating",
        "old new-migrating",
        "new old",
        "new old-encrypting",
        "new old new-migrating new",
        "old new-marking-directory",
        "old-discarding",
        "new old-discarding new-migrating",
    ],
)
def test_a_rollback_keeps_the_changes_of_the_previous_program(tmp_path, runs, is_killed):
    copy, schema, layout = write_store(tmp_path, 1, "first"), 1, 1
    copy.save()
    for run in runs.split():
        if run.startswith("new"):
            copy.mark_opened()
        schema += run.endswith("migrating")
        layout = {"old-encrypting": ENCRYPTED_VERSION, "new-marking-directory": 99}.get(run, layout)
        write_store(tmp_path, schema, run, layout, is_killed)
        if run == "old-discarding":
            shutil.rmtree(copy.directory)
        assert copy.is_saved
    copy.restore()
    with closing(sqlite3.connect(copy.database)) as database:
        rows = [name for (name,) in database.execute("SELECT name FROM rows") if name != "new"]
    assert rows == ["first", *(run for run in runs.split() if run.startswith("old"))]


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
    node.launch(launcher=(sys.executable, "-c", SERVER.format(NO_PROCESSES)))
    assert (node.wait_ended(), "the worker processes can't start" in node.log_text()) == (1, True)
    assert (copy.is_saved, [each.exists() for each in leftovers]) == (True, [True, True])

    copy.restore()
    status, said = node.refuses_to_start()
    assert (status, "run 'callfs setup' to finish it" in said) == (1, True)

    copy.save()
    assert len(node.start().client().content("/file")) == 200_000
    assert not any(each.exists() for each in (*copy.paths, *leftovers))
