"""``callfs fsck --salvage`` on the real database of a team's server, damaged in many ways."""

import itertools
import json
import os
import random
import shutil
import signal
import sqlite3
import struct
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest

from callfs import paths
from callfs.cli.options import load_configuration
from callfs.metadata.accounts import USERS
from callfs.metadata.buckets.publishing import is_public
from callfs.metadata.export_format import InodeRecord, LinkRecord, TableRecord, has_damaged_content
from callfs.metadata.history.access import access_to_item
from callfs.metadata.history.places import locate
from callfs.metadata.history.policy import own_history
from callfs.metadata.raft.state_files import current_state
from callfs.metadata.sqlite import queries
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.model import Level, Principal
from callfs.offline.blob_tree import BlobTree
from callfs.offline.catalog import File
from callfs.offline.content import ContentReader
from callfs.offline.keys import NO_KEYS
from callfs.offline.salvage.file_content import ContentFinder
from callfs.offline.salvage.original import Original
from callfs.offline.salvage.pages import PageReader
from callfs.offline.salvage.remains import Remains
from callfs.offline.salvage.survey import locked_disk
from callfs.permissions import Access
from tests.acceptance.s3_api.test_public_reads import document, statement
from tests.acceptance.test_backup import Place, command
from tests.support.archives import unpack
from tests.support.daemon import WITH_HISTORY, Daemon, callfs_begun
from tests.support.disk_calls import DiskCalls
from tests.support.forking import run
from tests.support.s3_api import s3_client, s3_settings
from tests.support.stored import FILES, FORMAT_2
from tests.support.waiting import eventually

PAGE = 4096
SETTINGS = {
    "backend": {"inline_max_size": "16KiB"},
    **WITH_HISTORY,
    "erasure": {"enabled": True},
}
KILLED_AT_RENAME = """
import itertools, os, runpy, signal, sys
step, renames = int(sys.argv.pop(1)), itertools.count()
def audit(event, arguments):
    if event == "os.rename" and "__pycache__" not in str(arguments[0]) and next(renames) == step:
        os.kill(os.getpid(), signal.SIGKILL)
sys.addaudithook(audit)
runpy.run_module("callfs", run_name="__main__")
"""


def call(client, method, target, **fields):
    answer = client.request(method, target, json.dumps(fields).encode() if fields else None)
    assert answer.status < 300, answer.body
    return answer.json() if answer.body else None


class Snapshot:
    """The records of an intact database."""

    def __init__(self, database):
        self.records = []
        with closing(sqlite3.connect(f"file:{database}?mode=ro", uri=True, isolation_level=None)) as connection:
            assert queries.verify(connection) == []
            queries.export(connection, self.records.extend)
        entries = [each for each in self.records if isinstance(each, InodeRecord)]
        self.inodes = {each.inode.path: each.inode for each in entries}
        self.files = {
            e.inode.path: e.inode.blob.sha256 for e in entries if e.inode.blob and not has_damaged_content(e)
        }

    def chain(self, path):
        return [self.inodes[each] for each in (*paths.ancestors(path), path) if each in self.inodes]

    def ways_in(self):
        """Return the working credentials, and each pair of a user and the content that they can read."""
        ways = {each.link.token_hash for each in self.records if isinstance(each, LinkRecord)}
        for each in self.records:
            if isinstance(each, TableRecord) and each.key.startswith(("key/", "user/")):
                is_key = each.key.startswith("key/")
                if is_key or not USERS.decode([(each.key, each.value)])[0].value.is_disabled:
                    ways.add(each.key)
        rows = sorted((each.key, each.value) for each in self.records if isinstance(each, TableRecord))
        lookups = SimpleNamespace(
            chain=self.chain,
            inode={each.id: each for each in self.inodes.values()}.get,
            records=lambda start, end, limit: [row for row in rows if start <= row[0] < end][:limit],
        )
        for path, digest in self.files.items():
            chain = self.chain(path)
            if not paths.is_hidden(path) and is_public(chain):
                ways.add(("anyone", digest))
            for user in (Principal("alice"), Principal("bob"), Principal("dave", is_restricted=True)):
                if paths.is_hidden(path):
                    access = access_to_item(user, locate(lookups, chain[2:]))
                    may_read = access is not None and access.level >= Level.WRITE
                else:
                    may_read = Access.along(user, chain).level_at(path) >= Level.READ
                if may_read:
                    ways.add((user.user, digest))
        return ways


@pytest.fixture(scope="module")
def team(tmp_path_factory):
    """A stopped node on which access was reduced in several ways after its backup."""
    with closing(Daemon(tmp_path_factory.mktemp("team"), s3_settings(SETTINGS))) as node:
        alice, bob, carol = map(node.start().client, ("alice", "bob", "carol"))
        for user in ("dave", "erin"):
            call(carol, "POST", "/v1/users", user=user)
        for directory in ("open", "closed", "revoked", "given", "trashed/shared"):
            for number in range(25):
                alice.stored(
                    f"/{directory}/{number}", os.urandom(20_000 if number < 2 else 5000 if number < 3 else 99)
                )
        assert alice.put("/open/coded", os.urandom(100_000), "erasure=true").status == 201
        bob.delete(bob.stored("/closed/deleted", b"deleted"))
        bob.stored("/closed/of-bob", os.urandom(20_000))
        for directory in ("open", "revoked", "trashed/shared"):
            call(carol, "PATCH", f"/v1/grants/{directory}", grants={"user:dave": "read"})
        for name in ("revoked", "trashed"):
            s3_client(node, "carol").put_bucket_policy(Bucket=name, Policy=document(statement(name)))
        key = call(carol, "POST", "/v1/keys", user="dave")
        assert alice.link("/open/5", 3600).status == alice.link("/trashed/shared/5", 3600).status == 201
        assert command(node, "backup", str(node.folder / "backups")).returncode == 0
        call(carol, "DELETE", f"/v1/keys/{key['id']}")
        call(carol, "DELETE", "/v1/users/erin")
        call(carol, "PATCH", "/v1/grants/revoked", grants={"user:dave": None, "anyone": None})
        assert carol.patch("/closed", mode="0700").status == 200
        assert carol.patch("/given", mode="0700", owner="bob").status == 200
        assert carol.delete("/trashed", "recursive=true").status < 300
        alice.stored("/closed/later", os.urandom(20_000))
        alice.stored("/open/later", b"later")
        assert node.terminate() == 0
    node.before = Snapshot(node.database)
    with closing(sqlite3.connect(node.database)) as connection:
        node.pages = connection.execute("SELECT name, pagetype, pageno FROM dbstat").fetchall()
    return node


def pages_of(team, name, kind="leaf"):
    return [number for *key, number in team.pages if key == [name, kind]]


def overwrite(database, pages, fill=bytes):
    with open(database, "r+b") as file:
        for number in pages:
            file.seek((number - 1) * PAGE)
            file.write(fill(PAGE))


@pytest.fixture
def damaged(team, start_daemon):
    """Return a function that copies the node and overwrites some pages."""

    def copy(pages, fill=bytes):
        node = start_daemon(SETTINGS, start=False)
        shutil.copytree(team.root, node.root)
        shutil.copy(team.database, node.database)
        overwrite(node.database, pages, fill)
        return node

    return copy


def salvage(team, node, has_backup):
    """Salvage a node, check the promises that always hold, and return the result and the new records."""
    original = node.database.read_bytes()
    done = node.fsck("--salvage", *(["--backup", str(team.folder / "backups")] if has_backup else []))
    if "is intact" in done.stdout:
        assert node.database.read_bytes() == original
        return done, Snapshot(node.database)
    assert "Salvaged" in done.stdout, done.stderr
    before, after = team.before, Snapshot(node.database)
    (kept,) = node.folder.glob("*.damaged-*")
    assert (kept / node.database.name).read_bytes() == original
    assert (kept / "salvage-report.txt").read_text() in done.stderr
    assert after.ways_in() <= before.ways_in()
    changed = [path for path, digest in before.files.items() if after.files.get(path) != digest]
    if "left no trace" not in done.stderr:
        assert [path for path in changed if f": {path}\n" not in done.stderr and not paths.is_hidden(path)] == []
    if changed or after.ways_in() != before.ways_in():
        assert done.returncode == 1
    return done, after


def test_the_parser_agrees_with_sqlite(tmp_path):
    """Rows of every length, in both kinds of tree, of which the latest are only in the write-ahead log."""
    with closing(sqlite3.connect(tmp_path / "db", isolation_level=None)) as connection:
        connection.executescript(
            "PRAGMA journal_mode = WAL; CREATE TABLE a (n INTEGER PRIMARY KEY, x, y);"
            "CREATE TABLE b (n PRIMARY KEY, x, y) WITHOUT ROWID; BEGIN"
        )
        rows = [
            ((-2) ** (n % 63) * (n // 63 * 2 + 1) % 2**63 - 2**62, "é" * n, os.urandom(n * 31)) for n in range(300)
        ]
        for table in "ab":
            connection.executemany(f"INSERT OR IGNORE INTO {table} VALUES (?, ?, ?)", rows)
        connection.executescript("PRAGMA wal_checkpoint; UPDATE a SET x = NULL WHERE n % 3 = 0")
        with open(tmp_path / "db", "rb") as file, open(tmp_path / "db-wal", "rb") as log:
            pages = PageReader(file, log)
            for root, table in enumerate("ab", 2):
                assert list(pages.tree(root)) == connection.execute(f"SELECT * FROM {table} ORDER BY n").fetchall()


@pytest.mark.parametrize(("name", "kind"), [("blobs_by_place", "leaf"), ("contents", "internal"), ("header", "")])
def test_nothing_is_lost(team, damaged, name, kind):
    node = damaged(pages_of(team, name, kind) or [1])
    done, after = salvage(team, node, has_backup=False)
    assert (done.returncode, after.inodes) == (0, team.before.inodes), done.stderr
    assert "is intact" in node.fsck("--salvage").stdout


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_the_tables_of_an_older_database_are_found_without_its_header(tmp_path, is_upgraded):
    """They are on other pages than in a new database."""
    unpack(FORMAT_2.with_name("format-7") / "plain/sqlite.tar.xz", tmp_path)
    database, intact, damaged = tmp_path / "node-1/callfs.sqlite3", Remains(), Remains()
    if is_upgraded:
        DatabaseFile(database, read_only=False, busy_seconds=1.0).prepare(os.urandom)
    with closing(sqlite3.connect(database)) as connection:
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    intact.read_database(database)
    overwrite(database, [1])
    damaged.read_database(database)
    assert damaged.incomplete <= {"raft_state"}
    assert list(damaged.rows("records")) == list(intact.rows("records")) != []


def test_the_lost_writes_in_an_older_raft_log_are_named(tmp_path):
    unpack(FORMAT_2.with_name("format-7") / "plain/raft.tar.xz", tmp_path)
    original = Original(SimpleNamespace(raft_metadata=True, raft_node_id="node-2"), tmp_path / "node-2/raft")
    original.set_aside()
    nothing_applied, lost = SimpleNamespace(rows=lambda _table: [(1, 0)], doubt=""), []
    original.check_raft_log(nothing_applied, lost.append)
    assert lost
    assert all(each.startswith("latest write lost: /") for each in lost)
    assert "Raft log" in nothing_applied.doubt


def test_the_locks_of_format_2_are_converted(start_daemon):
    node = start_daemon(start=False)
    for name in ("sqlite.tar.xz", "root.tar.xz"):
        unpack(FORMAT_2 / name, node.folder)
    with closing(sqlite3.connect(node.database)) as connection:
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        (page,) = connection.execute("SELECT rootpage FROM sqlite_schema WHERE name = 'blobs_by_place'").fetchone()
    overwrite(node.database, [page])
    assert "Salvaged" in (done := node.fsck("--salvage")).stdout, done.stderr
    with closing(sqlite3.connect(node.database)) as connection:
        assert "locks" not in queries.get(connection, "/").headers
    client = node.start().client()
    assert client.content("/docs/blob.bin") == FILES[FORMAT_2]["/docs/blob.bin"][1]
    assert client.put("/locked/file.txt", b"x").status == 423


@pytest.mark.parametrize("has_backup", [False, True])
def test_lost_inline_content(team, damaged, has_backup):
    node = damaged(pages_of(team, "contents")[:1])
    assert "callfs fsck --salvage" in node.refuses_to_start()[1]
    done, after = salvage(team, node, has_backup)
    lost = team.before.files.keys() - after.files.keys()
    assert (done.returncode, bool(lost)) == (int(not has_backup), not has_backup)
    client = node.start().client()
    assert client.content("/open/later") == b"later"
    assert all(client.get(path).code == "CONTENT_LOST" for path in lost)


@pytest.mark.parametrize("has_backup", [False, True])
@pytest.mark.parametrize(
    "tables",
    [
        "inodes",
        "blobs",
        "places",
        "records links",
        "inodes sqlite_autoindex_inodes_1",
        "blobs sqlite_autoindex_blobs_1",
    ],
)
def test_lost_rows_cost_no_content(team, damaged, tables, has_backup):
    node = damaged([page for name in tables.split() for page in pages_of(team, name)[:2]])
    _, after = salvage(team, node, has_backup)
    assert set(after.files.values()) >= set(team.before.files.values())
    assert own_history(after.inodes["/"]).keep == 7 * 86_400
    assert node.fsck("--deep").stdout.startswith("Clean")


def test_earlier_content_from_the_backup_is_private_and_loses_its_links(start_daemon):
    node = start_daemon({"backend": {"inline_max_size": "16KiB"}})
    alice, backups = node.client("alice"), str(node.folder / "backups")
    alice.stored("/file", b"earlier")
    assert command(node, "backup", backups).returncode == 0
    assert alice.put("/file", b"later").status < 300
    assert alice.link("/file", 3600).status == 201
    assert node.terminate() == 0
    with closing(sqlite3.connect(node.database)) as connection:
        found = connection.execute("SELECT pageno FROM dbstat WHERE name IN ('blobs', 'contents')").fetchall()
    overwrite(node.database, [page for (page,) in found])
    assert "may be outdated: /file" in node.fsck("--salvage", "--backup", backups).stderr
    after = Snapshot(node.database)
    assert (after.inodes["/file"].size, after.inodes["/file"].owner) == (len(b"earlier"), "root")
    assert not any(isinstance(each, LinkRecord) for each in after.records)


def test_lost_chunk_checksums_are_recomputed(team, damaged):
    node = damaged(pages_of(team, "contents"))
    salvage(team, node, has_backup=False)
    assert len(node.start().client().content("/open/coded")) == 100_000


def test_rows_that_may_be_deleted_give_no_access(team, damaged):
    done, after = salvage(team, damaged(range(1, 17)), has_backup=False)
    assert ("free pages" in done.stderr, after.ways_in()) == (True, set())
    assert len(after.files) > 100


def test_a_destroyed_database_and_a_lost_blob(team, damaged):
    node = damaged([])
    node.database.write_bytes(b"")
    node.blobs()[0].unlink()
    _, after = salvage(team, node, has_backup=True)
    assert after.files["/open/3"] == team.before.files["/open/3"]
    assert node.fsck("--deep").returncode == 0


@pytest.mark.full
@pytest.mark.timeout(900)
@pytest.mark.parametrize("has_backup", [False, True])
def test_any_pages(team, damaged, has_backup):
    chance, pages = random.Random(has_backup), sorted(page for _, kind, page in team.pages if kind != "overflow")
    for lost in (*zip(pages, strict=True), *(chance.sample(pages, 12) for _ in range(25))):
        salvage(team, damaged(lost, chance.choice([bytes, chance.randbytes])), has_backup)


def test_interrupted_at_every_step(team, damaged):
    for step in itertools.count():
        node = damaged(pages_of(team, "blobs_by_place"))
        original = node.database.read_bytes()
        arguments = [str(step), "fsck", "--salvage", "-c", str(node.config_path)]
        if run([sys.executable, "-c", KILLED_AT_RENAME, *arguments]).returncode != -signal.SIGKILL:
            break
        node.fsck("--salvage")
        assert Snapshot(node.database).files == team.before.files
        assert [each.read_bytes() for each in node.folder.glob("*.damaged-*/*.sqlite3")] == [original]
    assert step >= 4


def test_the_original_is_durable_before_it_is_replaced(damaged):
    node = damaged([])
    original = Original(load_configuration(node.config_path, warn=False).config, node.database)
    with DiskCalls(node.folder) as calls:
        original.set_aside()
        with original.report() as report:
            report.write("lost")
        original.keep(0)
    kinds = ["home" if call == ("fsync", ".") else call.kind for call in calls.of("rename", "fsync")]
    assert kinds == ["home", "rename", "home", "fsync", "rename", "fsync", "fsync", "fsync", "rename", "home"]


def test_sources_of_another_store_are_refused(team, damaged, start_daemon):
    other = start_daemon()
    other.terminate()
    shutil.copy(damaged(pages_of(team, "links")).database, other.database)
    assert "another metadata store" in other.fsck("--salvage", "--backup", str(team.folder / "backups")).stderr
    assert "another data directory" in other.fsck("--salvage").stderr
    assert not list(other.folder.glob("*.salvaging"))


def test_a_damaged_log_may_have_revoked_access(damaged):
    node = damaged([]).start()
    assert node.client().patch("/open", mode="0700").status == 200
    node.client().stored("/last")
    node.kill()
    with open(f"{node.database}-wal", "r+b") as log:
        log.seek(1000)
        log.write(b"damage")
    assert "write-ahead log is damaged" in node.fsck("--salvage").stderr
    assert Snapshot(node.database).ways_in() == set()


def test_a_rebuild_keeps_the_history_on(damaged):
    node = damaged([])
    node.database.unlink()
    node.fsck("--rebuild-metadata")
    after = Snapshot(node.database)
    assert (own_history(after.inodes["/"]).keep, after.inodes["/closed"].owner) == (7 * 86_400, "root")
    files = {path: digest for path, digest in after.files.items() if not path.startswith("/recovered/")}
    assert after.ways_in() == {(after.inodes[path].owner, digest) for path, digest in files.items()}


@pytest.mark.full_if(is_behind=False)
@pytest.mark.parametrize("is_behind", [False, True])
def test_a_raft_node(tmp_path, is_behind):
    with closing(Place(tmp_path, "raft", {}).daemon) as node:
        node.start().client().stored("/file")
        node.terminate()
        node.write_config({"raft": {"bootstrap": False}})
        database = current_state(tmp_path / "raft")
        with closing(sqlite3.connect(database)) as connection:
            (page,) = connection.execute("SELECT pageno FROM dbstat WHERE name = 'blobs_by_place'").fetchone()
        if is_behind:
            earlier = database.read_bytes()
            assert node.start().client().patch("/file", mode="0600").status == 200
            node.terminate()
            database.write_bytes(earlier)
        overwrite(database, [page])
        done = node.fsck("--salvage")
        assert (done.returncode, "Raft log" in done.stderr) == (int(is_behind), is_behind), done.stderr
        assert node.start().client("carol").content("/file") == b"content"
        assert (node.client("bob").get("/file").status == 200) != is_behind
        node.terminate()
        shutil.rmtree(tmp_path / "raft")
        assert "other nodes may have the metadata" in node.fsck("--salvage").stderr


def test_a_link_to_the_root_does_not_reach_recovered_content(team, damaged):
    node = damaged([]).start()
    token = call(node.client("carol"), "POST", "/v1/links/generate", path="/", kind="download", expiry_seconds=600)[
        "token"
    ]
    node.terminate()
    orphan = BlobTree(node.root / "blobs").path("0" * 26)
    orphan.parent.mkdir(exist_ok=True)
    orphan.write_bytes(b"deleted long ago")
    overwrite(node.database, pages_of(team, "blobs_by_place"))
    assert "lost: a link of carol" in node.fsck("--salvage").stderr
    assert node.start().client(None).request("GET", f"/download/{token}").status == 404


def test_a_blob_from_the_backup_is_durable(team, damaged):
    node, remains, (backup,) = damaged([]), Remains(), (team.folder / "backups").iterdir()
    remains.read_backup(backup, NO_KEYS)
    file = File(team.before.inodes["/open/0"], "/open/0")
    with locked_disk(load_configuration(node.config_path, warn=False).config, 0) as disk:
        (blob := disk.blobs.path(file.content.id)).unlink()
        with DiskCalls(node.root) as calls:
            assert ContentFinder(remains, disk, [disk], backup).complete(file)[1]
    assert calls.of("fsync")[:2] == [("fsync", str(each.relative_to(node.root))) for each in (blob, blob.parent)]


def test_the_reader_survives_damaged_chunk_checksums_and_a_damaged_shard(team, damaged):
    node, inode = damaged([]), team.before.inodes["/open/coded"]
    BlobTree(node.root / "blobs").path(inode.blob.shards[0].id).write_bytes(bytes(inode.blob.shards[0].size))
    assert ContentReader([node.root]).can_read(InodeRecord(inode=inode, content=bytes(inode.blob.metadata_bytes)))


def test_rows_that_vanish_from_a_well_formed_page(team, damaged):
    node = damaged(pages_of(team, "blobs_by_place"))
    with open(node.database, "r+b") as file:
        file.seek((pages_of(team, "links")[0] - 1) * PAGE + 3)
        file.write(b"\0\1")
    assert "possibly lost: links" in salvage(team, node, has_backup=False)[0].stderr


def test_a_free_page_that_a_table_leads_to_gives_no_access(team, damaged):
    node = damaged(pages_of(team, "blobs_by_place"))
    with open(node.database, "r+b") as file:
        trunk = file.seek(0, os.SEEK_END) // PAGE + 1
        file.write(struct.pack(">III", 0, 1, pages_of(team, "links")[0]).ljust(PAGE, b"\0"))
        file.seek(28)
        file.write(struct.pack(">III", trunk, trunk, 2))
    assert salvage(team, node, has_backup=False)[1].ways_in() == set()


def test_the_disk_of_another_store_is_refused(team, damaged, start_daemon):
    node = damaged(pages_of(team, "blobs_by_place"))
    auth = {"internal_proxy_secret": node.internal_secret}
    other = start_daemon({"auth": auth, "instance_discovery": {"instance_id": "other"}})
    other.terminate()
    identity = (other.root / "identity.json").read_bytes()
    with callfs_begun("fsck", "--serve-disk", "-c", str(other.config_path)):
        eventually(other.health, what="a listening server")
        assert "does not know the disk of other" in node.fsck("--salvage", f"--node={other.origin}").stderr
    assert (other.root / "identity.json").read_bytes() == identity
