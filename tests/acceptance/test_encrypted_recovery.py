"""Salvage, rebuild and adoption of encrypted stores, and the recovery of an encrypted cluster."""

import os
import shutil
import sqlite3
from contextlib import closing

import pytest

from callfs.encryption.key_file import load_keyring
from callfs.metadata.storage.encryption import Encryption, encryption_of
from callfs.offline.generation import read_identity
from tests.acceptance.test_backup import command
from tests.acceptance.test_cluster_recovery import CODED, PLAIN, running, succeeds
from tests.acceptance.test_encrypted_backups import (
    blob_at,
    copy,  # noqa: F401
    mixed,  # noqa: F401
    tree_of,
    with_key_file,
)
from tests.acceptance.test_salvage import Snapshot, overwrite
from tests.support.daemon import callfs, callfs_begun
from tests.support.encryption import enable, encryption, files_with, flip_bit, keygen
from tests.support.waiting import eventually

# ruff: noqa: F811
pytestmark = pytest.mark.slow


def state_of(node):
    return encryption_of(Snapshot(node.database).inodes["/"])


def lose_tables(node, *names):
    with closing(sqlite3.connect(node.database)) as connection:
        pages = dict(connection.execute("SELECT name, rootpage FROM sqlite_schema"))
    overwrite(node.database, [pages[name] for name in names])


def exported(node, directory):
    command(node, "export", str(directory))
    return tree_of(directory)


def test_a_rebuild_reads_encrypted_labels_and_keeps_encrypting(mixed, copy, tmp_path):
    flip_bit(blob_at(copy, mixed.keys, damaged := "/secret-name/1/whole"), 99_999)
    flip_bit(blob_at(copy, mixed.keys, "/secret-name/2/coded"))
    copy.database.unlink()
    copy.write_config(with_key_file(tmp_path / "absent"))
    said = command(copy, "fsck", "--rebuild-metadata", f"--key-file={mixed.keys}").stderr
    assert "now encrypted with key 2" in said
    assert [path for path in mixed.files if path in said] == [damaged]
    fingerprints = load_keyring(mixed.keys).fingerprints
    assert state_of(copy) == Encryption(fingerprints, 2)
    assert (read_identity(copy.root).version, read_identity(copy.root).fingerprints) == (2, fingerprints)
    copy.write_config(with_key_file(mixed.keys))
    expected = {path: each for path, each in mixed.files.items() if "inline" not in path and path != damaged}
    assert exported(copy, tmp_path / "tree") == expected


def test_a_rebuild_does_not_take_a_damaged_version_for_a_copy_of_an_older_one(mixed, copy):
    old = blob_at(copy, mixed.keys, path := "/secret-name/2/whole")
    os.link(old, kept := copy.folder / "kept")
    copy.start().client().put(path, bytes(len(mixed.files[path])))
    copy.terminate()
    old.unlink(missing_ok=True)
    flip_bit(blob_at(copy, mixed.keys, path))
    kept.rename(old)
    copy.database.unlink()
    assert f"damaged: {path}" in command(copy, "fsck", "--rebuild-metadata").stderr


def test_a_salvage_keeps_the_state_of_an_intact_root(mixed, copy, tmp_path):
    encryption(copy.start(), "disable")
    copy.terminate()
    before = state_of(copy)
    lose_tables(copy, "blobs")
    assert "now encrypted" not in command(copy, "fsck", "--salvage").stderr
    assert state_of(copy) == before
    assert exported(copy, tmp_path / "tree") == mixed.files


@pytest.mark.parametrize("kind", ["plain", "node"])
def test_a_salvage_enables_the_newest_key_if_the_root_is_lost(mixed, copy, tmp_path, kind):
    lose_tables(copy, "inodes")
    assert (
        "now encrypted with key 2" in command(copy, "fsck", "--salvage", f"--backup={mixed.backups[kind]}").stderr
    )
    assert state_of(copy) == Encryption(load_keyring(mixed.keys).fingerprints, 2)
    assert exported(copy, tmp_path / "tree") == mixed.files


def test_a_salvage_takes_content_from_a_backup_that_predates_a_rewrite(mixed, copy, tmp_path):
    encryption(copy.start(), "rewrite")
    eventually(lambda: {blob.name[0] for blob in copy.blobs()} == {"2"}, what="the deletion of the old blobs")
    copy.terminate()
    blob_at(copy, mixed.keys, "/secret-name/1/whole").unlink()
    lose_tables(copy, "contents")
    command(copy, "fsck", "--salvage", f"--backup={mixed.backups['cluster']}")
    assert exported(copy, tmp_path / "tree") == mixed.files


def test_a_salvage_confirms_the_keys_in_the_damaged_database(mixed, copy, tmp_path):
    shutil.copy(mixed.backups["plain"] / "identity.json", copy.root)
    lose_tables(copy, "blobs")
    before = copy.database.read_bytes()
    done = command(copy, "fsck", "--salvage", f"--key-file={keygen(tmp_path / 'other.keys')}")
    assert (done.returncode, copy.database.read_bytes()) == (2, before)


def test_an_adopted_directory_is_marked_at_once(mixed, copy):
    shutil.rmtree(copy.root)
    command(copy, "fsck", "--adopt-root")
    assert read_identity(copy.root).fingerprints == load_keyring(mixed.keys).fingerprints


@pytest.mark.timeout(180)
@pytest.mark.full_if(kind="raft")
@pytest.mark.parametrize("kind", ["raft", "postgres"])
def test_a_cluster_is_restored_and_then_rebuilt(tmp_path, kind):
    with running(tmp_path, kind) as site:
        first, *others = site.nodes
        enable(tmp_path / "saved.keys", *site.nodes)
        encryption(first, "rewrite")
        succeeds(others[0], "backup", "--cluster", site.backups)
        assert [path for each in (CODED | PLAIN).values() for path in files_with(each[:32], site.backups)] == []
        site.lose_metadata()
        for node in site.nodes:
            shutil.rmtree(node.root)
            succeeds(node, "restore", site.backups)
            assert ({blob.name[0] for blob in node.blobs()}, read_identity(node.root).version) == ({"1"}, 2)
        site.start()
        site.check(CODED | PLAIN)
        succeeds(first, "export", str(tmp_path / "tree"))
        assert tree_of(tmp_path / "tree") == CODED | PLAIN

        site.lose_metadata()
        for node in others:
            site.stack.enter_context(callfs_begun("fsck", "--serve-disk", "-c", str(node.config_path)))
            eventually(node.health, what="a listening server")
        done = succeeds(first, "fsck", "--rebuild-metadata", *(f"--node={node.origin}" for node in others))
        assert done.stdout == "Rebuilt the metadata of 6 files.\n"
        for node in others:
            eventually(lambda: node.health() is None, what="the end of the server")  # noqa: B023
        site.start()
        site.check(CODED | PLAIN)


def lose_database_after_rewrite(node, newer=()):
    encryption(node.start(), "rewrite")
    for path in newer:
        node.client().put(path, b"newer" * 20_000, "erasure=true" if path.endswith("coded") else "")
    eventually(lambda: {blob.name[0] for blob in node.blobs()} == {"2"}, what="the deletion of the old blobs")
    node.terminate()
    for file in node.folder.glob("callfs.sqlite3*"):
        file.unlink()


def test_an_adoption_after_a_rewrite_skips_the_duplicates_of_intact_files(mixed, copy, tmp_path):
    lose_database_after_rewrite(copy, newer := ["/secret-name/2/whole", "/secret-name/2/coded"])
    succeeds(copy, "restore", str(mixed.backups["node"]))
    said = succeeds(copy, "fsck", "--adopt-unclaimed").stdout
    assert ("Skipped 4 duplicates" in said, [path for path in newer if path in said]) == (True, newer)

    for blob in copy.blobs():
        if blob.name[0] == "0":
            flip_bit(blob)
    said = succeeds(copy, "fsck", "--adopt-unclaimed").stdout
    assert "Skipped 2 duplicates" in said
    adopted = {line.split()[1] for line in said.splitlines() if line.startswith("adopted: ")}
    assert set(map(exported(copy, tmp_path / "tree").get, adopted)) == {
        mixed.files[f"/secret-name/0/{name}"] for name in ("whole", "coded")
    }


def test_a_salvage_warns_that_it_has_written_plaintext_back(mixed, copy):
    lose_database_after_rewrite(copy)
    said = command(copy, "fsck", "--salvage", f"--backup={mixed.backups['node']}").stderr
    assert "some content is not encrypted yet" in said


def test_a_salvage_keeps_the_metadata_of_an_encrypted_backup_out_of_tmpdir(start_daemon, tmp_path):
    node, backups = start_daemon({"backend": {"inline_max_size": 16384}}), tmp_path / "backups"
    enable(tmp_path / "saved.keys", node)
    client = node.client()
    for number in range(200):  # more than SQLite's cache holds
        client.put(f"/{number}", os.urandom(16000))
    succeeds(node, "backup", str(backups))
    node.terminate()
    for file in node.folder.glob("callfs.sqlite3*"):
        file.unlink()
    (temporary := tmp_path / "temporary").mkdir()
    os.utime(temporary, (0, 0))
    arguments = ("fsck", "--salvage", f"--backup={backups}", "-c", str(node.config_path))
    done = callfs(*arguments, environment={"TMPDIR": str(temporary)})
    assert ("Salvaged 200 files" in done.stdout, temporary.stat().st_mtime) == (True, 0)
