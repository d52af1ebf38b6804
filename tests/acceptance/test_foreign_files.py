"""A node that starts on another program's files says so, leaves them alone, and gives advice that works."""

import os
import shlex
import sqlite3
import stat
import subprocess
import sys
from contextlib import closing

import pytest

from callfs.backends.localfs.backup_hold import hold_for_backup
from callfs.cli.options import load_configuration
from callfs.daemon.foreign_files import data_directory_notice, refuse_reserved_names
from callfs.errors import StartupError
from tests.acceptance.test_backup import command
from tests.cli.test_fsck_bucket import Bucket
from tests.support.daemon import callfs
from tests.support.postgres import shared_server
from tests.support.s3 import end_shared_servers

GO_SCHEMA = "CREATE TABLE inodes (path text); CREATE TABLE single_use_links (token text); "
GO_SCHEMA += "CREATE TABLE erasure_profiles (path text); INSERT INTO inodes VALUES ('/a')"


def notices(node):
    return [each["warning"] for each in node.events() if each.get("event") == "foreign_files_found"]


def create(root, *names):
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(name)
        os.utime(root / name, (0, 0))


def test_own_files_are_not_reported(start_daemon):
    node = start_daemon(start=False)
    node.root.mkdir()
    (node.root / "links").write_text(node.link_secret)
    node.write_config(
        {
            "metadata_store": {"sqlite_path": str(node.root / "names.db")},
            "log": {"audit_path": str(node.root / "audit.log")},
            "auth": {"single_use_link_secret": {"file": str(node.root / "links")}},
        }
    )
    node.start().client().stored("/large", os.urandom(2_000_000))
    assert command(node, "metadata", "export", str(node.root / "before.jsonl")).returncode == 0
    assert command(node, "backup", str(node.folder / "backups")).returncode == 0
    node.kill()
    (node.folder / "backups").rename(node.root / "backups")
    create(node.root, "newer/callfs.sqlite3", "second/identity.json", "second/lock")
    os.mknod(node.root / "api.sock", stat.S_IFSOCK)
    assert notices(node.start()) == []


def test_the_advice_for_a_data_directory(start_daemon):
    node = start_daemon(start=False)
    create(node.root, "photos/a.jpg", "it's here.txt")
    (notice,) = notices(node.start())
    assert f"FINDING foreign files: {notice}" in command(node, "doctor").stdout
    script = f'callfs() {{ {shlex.quote(sys.executable)} -m callfs "$@"; }}; {notice.partition("run: ")[2]}'
    subprocess.run(["sh", "-c", script], check=True, timeout=60)
    assert [node.client("carol").content(each) for each in ("/photos/a.jpg", "/it's here.txt")] == [
        b"photos/a.jpg",
        b"it's here.txt",
    ]
    assert stat.S_IMODE(os.stat(f"{node.root}-import").st_mode) == 0o700
    assert "foreign" not in command(node, "doctor").stdout


def test_the_advice_for_a_mount_point(start_daemon, monkeypatch):
    node = start_daemon(start=False)
    create(node.root, "sums")
    monkeypatch.setattr(os.path, "ismount", lambda path: path == str(node.root))
    notice = data_directory_notice(load_configuration(node.config_path, warn=False))
    assert ("'sums'" in notice, "another data directory" in notice, " mv " in notice) == (True, True, False)


def test_foreign_files_are_never_removed(start_daemon, tmp_path):
    node = start_daemon({"backend": {"inline_max_size": 0}}, start=False)
    names = ["top", *(f"{each}/mine" for each in ("staging", "uploads", "uploads/results", "held", "sums"))]
    create(node.root, *names)
    client = node.start().client()
    assert "'held/mine'" in notices(node)[0]
    client.stored("/file")
    names += ["blobs/mine", "aside/mine", f"{node.blobs()[0].parent.relative_to(node.root)}/mine"]
    create(node.root, *names)
    assert "held: a backup needs this name" in command(node, "backup", str(tmp_path / "backups")).stderr
    client.delete("/file")
    node.terminate()
    node.fsck("--repair", "--force")
    node.start()
    node.terminate()
    assert [(node.root / name).read_text() for name in names] == names


@pytest.mark.parametrize("name", ["lock", "adopt", "staging"])
def test_a_reserved_name(start_daemon, name):
    node = start_daemon(start=False)
    create(node.root, name)
    assert f"callfs import {node.root} /" in node.refuses_to_start()[1]
    assert {each.name: each.read_text() for each in node.root.iterdir()} == {name: name}


@pytest.mark.parametrize("content", ["", "123\n"])
def test_only_the_lock_of_an_interrupted_start_is_reused(tmp_path, content):
    (tmp_path / "lock").write_text(content)
    (tmp_path / "lock").chmod(0o600)
    create(tmp_path, "identity.json.new")
    refuse_reserved_names(tmp_path)
    (tmp_path / "lock").chmod(0o644)
    with pytest.raises(StartupError, match="lock was not written by CallFS"):
        refuse_reserved_names(tmp_path)


def test_a_pipe_with_the_name_of_the_lock(tmp_path):
    os.mkfifo(tmp_path / "lock", 0o600)
    with pytest.raises(StartupError, match="lock was not written by CallFS"):
        refuse_reserved_names(tmp_path)


@pytest.mark.moto
def test_a_bucket(start_daemon, request):
    request.addfinalizer(end_shared_servers)
    bucket = Bucket("mine/")
    node = start_daemon(bucket.settings())
    assert notices(node) == []
    node.terminate()
    for number in range(120):
        bucket.put(f"mine/blobs/00/{number:024}00", b"")
    bucket.put("mine/photos/a.jpg", b"photo")
    (notice,) = notices(node.start())
    assert "unchanged: 'photos/a.jpg'." in notice
    assert notice in command(node, "doctor").stdout
    node.terminate()
    for key in bucket.server.keys("mine/blobs/"):
        bucket.server.client().delete_object(Bucket=bucket.server.bucket, Key=key)
    assert "set backend.s3_key_prefix to callfs/," in notice
    node.write_config(bucket.settings(s3_key_prefix="callfs/"))
    node.start()
    done = callfs(*shlex.split(notice.partition("run: callfs ")[2]))
    assert done.returncode == 0, done.stderr
    assert node.client("carol").names("/") == ["photos"]


def refuses(node):
    create(node.root, "a")
    log = node.refuses_to_start()[1]
    assert ("go_server_database" in log, "foreign_files_found" in log) == (True, False)
    for text in (log, command(node, "doctor").stdout, node.fsck("--repair").stderr):
        assert "CALLFS_IMPORT_API_KEY=KEY callfs import https://HOST:PORT/ /" in text


@pytest.mark.parametrize("has_log", [False, True])
def test_the_sqlite_database_of_the_go_server(start_daemon, tmp_path, has_log):
    node = start_daemon(start=False)
    with closing(sqlite3.connect(tmp_path / "go")) as database:
        database.executescript(f"PRAGMA journal_mode = WAL; {GO_SCHEMA}")
        if not has_log:
            database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        files = {suffix: (tmp_path / f"go{suffix}").read_bytes() for suffix in ("", "-wal")[: 1 + has_log]}
    for suffix, content in files.items():
        node.database.with_name(node.database.name + suffix).write_bytes(content)
    refuses(node)
    found = {
        each.name.removeprefix(node.database.name): each.read_bytes() for each in node.folder.glob("*.sqlite3*")
    }
    found.pop("-shm", None)
    assert found == files


@pytest.mark.postgres
def test_the_postgres_database_of_the_go_server(start_daemon):
    dsn = shared_server().new_schema()
    with shared_server().connect(dsn) as database:
        database.execute(GO_SCHEMA)
        database.commit()
        refuses(start_daemon({"metadata_store": {"type": "postgres", "dsn": dsn}}, start=False))
        assert database.execute(
            "SELECT count(*) FROM pg_tables WHERE schemaname = current_schema()"
        ).fetchone() == (3,)


def test_a_foreign_directory_with_the_name_of_the_backup_hold(tmp_path):
    blob = tmp_path / ("0" * 26)
    create(tmp_path, "held/mine", blob.name)
    assert hold_for_backup(str(tmp_path), str(blob))
    assert os.listdir(tmp_path / "held") == ["mine"]
