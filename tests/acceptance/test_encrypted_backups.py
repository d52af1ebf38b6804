"""Backup, restore and export of encrypted stores, and all offline commands without the right key."""

import base64
import hashlib
import json
import os
import shutil
import signal
import sqlite3
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest

from callfs.backends.localfs.labels import read_label
from callfs.encryption.key_file import load_keyring
from callfs.offline.backup.rotation import prune_backups
from callfs.offline.content import ContentReader
from callfs.offline.generation import DAMAGE_MARK, METADATA, generations, read_identity, read_manifest
from tests.acceptance.test_backup import command
from tests.acceptance.test_cluster_recovery import succeeds
from tests.acceptance.test_encryption import ERASURE, MARKER, marked
from tests.cli.test_fsck_bucket import Bucket
from tests.releases.installation import Archive, Installation, sha256
from tests.support.daemon import Daemon, callfs, callfs_begun, merged
from tests.support.encryption import enable, encryption, files_with, flip_bit, keygen
from tests.support.manual import block
from tests.support.s3 import end_shared_servers
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
SETTINGS = {**ERASURE, "backend": {"inline_max_size": 1000, "garbage_delay": 0}}
KINDS = {"node": (), "cluster": ("--cluster",)}


def write_files(client, directory):
    """Write an inline, a whole and an erasure-coded file."""
    sizes = {"inline": 300, "whole": 1_100_000, "coded": 90_000}
    files = {f"/secret-name/{directory}/{name}": marked(size) for name, size in sizes.items()}
    for path, content in files.items():
        assert client.put(path, content, "erasure=true" if path.endswith("coded") else "").status == 201
    return files


def exposures(files, *directories):
    needles = (MARKER, b"secret-name", *(hashlib.sha256(each).digest() for each in files.values()))
    return [path for needle in needles for path in files_with(needle, *directories)]


def tree_of(directory):
    return {f"/{each.relative_to(directory)}": each.read_bytes() for each in directory.rglob("*") if each.is_file()}


def served(node, files):
    return {path: node.client().content(path) for path in files}


def blob_at(node, key_file, path):
    keys = load_keyring(key_file)
    keys.confirm(keys.fingerprints)
    return next(blob for blob in node.blobs() if read_label(str(blob), keys).path == path)


def with_key_file(path):
    return merged(SETTINGS, {"encryption": {"key_file": str(path)}})


@pytest.fixture(scope="module")
def mixed(tmp_path_factory):
    """A stopped node with plaintext and two keys. Its backups are from before encryption, and of both kinds."""
    folder = tmp_path_factory.mktemp("mixed")
    (folder / "node").mkdir()
    with closing(Daemon(folder / "node", SETTINGS)) as node:
        site = SimpleNamespace(node=node, keys=folder / "saved.keys", folder=folder)
        site.before = write_files(node.start().client(), "0")
        succeeds(node, "backup", str(folder / "backups"))
        site.files = dict(site.before)
        for number in "12":
            enable(site.keys, node)
            site.files |= write_files(node.client(), number)
        site.note = succeeds(node, "backup", "--include-secrets", str(folder / "backups")).stderr
        succeeds(node, "backup", "--cluster", "--include-secrets", str(folder / "backups"))
        node.terminate()
        site.backups = dict(zip(("plain", *KINDS), generations(folder / "backups"), strict=True))
        yield site


@pytest.fixture
def copy(mixed, start_daemon):
    """A stopped copy of that node."""
    node = start_daemon(with_key_file(mixed.keys), start=False)
    shutil.copytree(mixed.node.root, node.root)
    shutil.copy(mixed.node.database, node.database)
    return node


def test_a_store_of_the_last_release_is_encrypted_through_a_crash_and_restored_elsewhere(tmp_path, start_daemon):
    saved, backups = tmp_path / "saved.keys", tmp_path / "backups"
    (tmp_path / "old").mkdir()
    with Installation(tmp_path / "old", Archive(3, "sqlite"), "store") as old:
        old.prepare()
        node = old.node
        node.launcher, usual = (
            (sys.executable, "-m", "tests.support.failing_daemon", "relocate.copied", "3"),
            node.launcher,
        )
        old.start()
        contents = {
            each.path: old.admin.read(each.path) for each in old.admin.list(recursive=True) if not each.is_directory
        }
        assert old.saved["files"].items() <= {path: sha256(each) for path, each in contents.items()}.items()
        enable(saved, node)
        assert command(node, "encryption", "rewrite").returncode != 0
        assert node.wait_ended() == -signal.SIGKILL
        node.start(launcher=usual)
        assert "still to rewrite" in encryption(node, "status", status=1)
        encryption(node, "rewrite")
        succeeds(node, "backup", "--include-secrets", str(backups))
    shutil.rmtree(tmp_path / "old")

    needles = [
        needle for path, each in contents.items() for needle in (path.encode(), each[:32]) if len(needle) > 11
    ]
    for needle in (*needles, *(hashlib.sha256(each).digest() for each in contents.values())):
        assert files_with(needle, backups) == []
    new = start_daemon({"erasure": {"enabled": True}, "encryption": {"key_file": str(saved)}}, start=False)
    assert "Warning" not in succeeds(new, "restore", str(backups), "--deep", "--secrets").stderr
    client = new.start().client("carol")
    assert {path: client.content(path) for path in contents} == contents
    assert {blob.name[0] for blob in new.blobs()} == {"1"}


@pytest.mark.parametrize("kind", KINDS)
def test_a_backup_of_mixed_content_exposes_nothing_and_needs_only_the_key_file(mixed, start_daemon, tmp_path, kind):
    backup, key_file = mixed.backups[kind], f"--key-file={mixed.keys}"
    assert "1 unencrypted backup" in mixed.note
    assert exposures(mixed.files, mixed.backups["plain"]) != [] == exposures(mixed.files, backup)
    for secret in (
        mixed.node.link_secret.encode(),
        *(key.secret for key in load_keyring(mixed.keys).loaded.values()),
    ):
        assert files_with(secret, backup) == []
    assert callfs("backup", "--verify", str(backup), key_file).returncode == 0
    assert callfs("restore", str(backup), "--to", str(tmp_path / "tree"), key_file).returncode == 0
    assert tree_of(tmp_path / "tree") == mixed.files

    new = start_daemon(SETTINGS, start=False)
    said = succeeds(new, "restore", str(backup), "--deep", "--secrets", key_file).stderr
    assert "set encryption.key_file" in said
    assert "some content is not encrypted yet" in said
    assert mixed.node.link_secret in new.config_path.read_text()
    identity = read_identity(new.root)
    assert (identity.version, identity.fingerprints) == (2, load_keyring(mixed.keys).fingerprints)
    versions = set()
    for each in (new, mixed.node):
        with closing(sqlite3.connect(each.database)) as connection:
            versions.add(connection.execute("PRAGMA user_version").fetchone())
    assert len(versions) == 1
    assert {blob_at(new, mixed.keys, f"/secret-name/{key}/whole").name[0] for key in "012"} == set("012")
    new.write_config(with_key_file(mixed.keys))
    assert served(new.start(), mixed.files) == mixed.files


@pytest.mark.parametrize("kind", KINDS)
def test_the_documented_format_decrypts_a_backup(mixed, kind):
    backup = mixed.backups[kind]
    lines = (line.split() for line in mixed.keys.read_text().splitlines() if not line.startswith("#"))
    secrets = {int(number): bytes.fromhex(secret) for number, secret, _ in lines}

    exec(block("formats", "def read_blob"), code := {})
    key, found = json.loads((backup / "backup.json").read_text())["encryption"]["key"], {}
    assert b"single_use_link_secret" in code["read_file"](backup, secrets, key, "secrets.json")
    for line in code["read_file"](backup, secrets, key, METADATA).splitlines():
        if (inode := json.loads(line).get("inode", {})).get("path", "").endswith("whole"):
            found[inode["path"]] = code["read_blob"](backup, secrets, key, inode["blob"], kind == "cluster")
    assert found == {path: content for path, content in mixed.files.items() if path.endswith("whole")}


def test_the_other_commands_read_mixed_content(mixed, copy, tmp_path):
    succeeds(copy, "fsck", "--deep", "--repair", "--remove-lost")
    assert (
        blob_at(copy, mixed.keys, "/secret-name/1/whole").name
        in succeeds(copy, "where", "/secret-name/1/whole").stdout
    )
    assert "FINDING encryption" not in command(copy, "doctor").stdout
    assert "names, owners and digests are in the clear" in succeeds(copy, "metadata", "export", "all.jsonl").stderr
    export = (copy.folder / "all.jsonl").read_bytes()
    assert json.loads(export.partition(b"\n")[0])["version"] == 8
    for key in "012":
        assert (base64.b64encode(mixed.files[f"/secret-name/{key}/inline"]) in export) == (key == "0")
    for file in copy.folder.glob("callfs.sqlite3*"):
        file.unlink()
    succeeds(copy, "metadata", "import", "all.jsonl")
    copy.write_config(with_key_file(tmp_path / "absent"))
    succeeds(copy, "export", str(tmp_path / "tree"), f"--key-file={mixed.keys}")
    assert tree_of(tmp_path / "tree") == mixed.files


def snapshot(*directories):
    """Return all files, except the log, the status of the last backup and SQLite's files for readers."""
    ignored = ("daemon.log", "last-backup", "backup-fail", "-shm", "-wal")
    paths = (each for directory in directories for each in directory.rglob("*"))
    return {
        each: each.is_file() and (each.stat().st_ino, each.read_bytes())
        for each in paths
        if not any(name in each.name for name in ignored)
    }


@pytest.mark.parametrize("problem", ["wrong", "missing", "unset"])
@pytest.mark.full_if(problem=["missing"])
def test_no_command_changes_anything_without_the_right_key(mixed, copy, start_daemon, tmp_path, problem):
    backups, out, key_file = str(tmp_path / "backups"), str(tmp_path / "out"), tmp_path / "other.keys"
    shutil.copytree(mixed.folder / "backups", backups)
    succeeds(copy, "metadata", "export", str(tmp_path / "all.jsonl"))
    if problem == "wrong":
        keygen(keygen(key_file))
    empty = start_daemon(SETTINGS, start=False)
    for node in (copy, empty):
        node.settings.pop("encryption", None)
        node.write_config({} if problem == "unset" else with_key_file(key_file))
    modes = (
        "--deep",
        "--repair",
        "--remove-lost",
        "--adopt-root",
        "--salvage",
        "--rebuild-metadata",
        "--serve-disk",
    )
    runs = [
        *((copy, "fsck", mode) for mode in (*modes, "--adopt-unclaimed", "--discard-unclaimed")),
        *((copy, "backup", option, backups) for option in ("--keep=1", "--cluster", "--verify")),
        *((node, "restore", backups) for node in (copy, empty)),
        (copy, "restore", str(generations(tmp_path / "backups")[0])),
        (copy, "restore", backups, "--path", "/secret-name"),
        (empty, "restore", backups, "--to", out),
        (copy, "export", out),
        (copy, "metadata", "export", out),
        (empty, "metadata", "import", str(tmp_path / "all.jsonl")),
    ]
    before = snapshot(tmp_path)
    for node, *arguments in runs:
        done = command(node, *arguments)
        assert (done.returncode, "encryption key" in done.stderr) == (2, True), (arguments, done.stderr)
        assert snapshot(tmp_path) == before, arguments
    assert "FINDING encryption" in command(copy, "doctor").stdout
    succeeds(copy, "where", "/secret-name/1/whole")
    assert snapshot(tmp_path) == before


def test_the_store_alone_is_enough_to_refuse_a_wrong_key(mixed, copy, tmp_path):
    """A node that was down when encryption was enabled has no fingerprints in its data directory."""
    shutil.copy(mixed.backups["plain"] / "identity.json", copy.root)
    copy.write_config(with_key_file(keygen(tmp_path / "other.keys")))
    out, plain = str(tmp_path / "out"), str(mixed.backups["plain"])
    for arguments in (("fsck", "--remove-lost"), ("backup", out), ("export", out), ("restore", plain)):
        done = command(copy, *arguments)
        assert (done.returncode, "the store needs the encryption key 1" in done.stderr) == (2, True), done.stderr
    assert not os.path.exists(out)
    assert not (copy.root / "restoring").exists()


def test_a_backup_from_before_encryption_needs_no_key_and_says_so(mixed, copy, start_daemon, tmp_path):
    plain, warning = str(mixed.backups["plain"]), "the restored store is not encrypted"
    assert "Warning" not in succeeds(new := start_daemon(SETTINGS, start=False), "restore", plain).stderr
    assert served(new.start(), mixed.before) == mixed.before
    said = succeeds(start_daemon(with_key_file(tmp_path / "lost"), start=False), "restore", plain).stderr
    assert warning in said
    assert "also remove encryption.key_file" in said

    copy.database.unlink()
    assert warning in succeeds(copy, "restore", plain).stderr
    assert read_identity(copy.root) == read_identity(mixed.node.root)
    assert "now encrypted with key 2" in succeeds(copy, "fsck", "--adopt-unclaimed").stderr
    later = {path: content for path, content in mixed.files.items() if "inline" not in path}
    assert served(copy.start(), later) == later


@pytest.mark.parametrize("kind", KINDS)
def test_a_flipped_bit_is_damage_of_one_item(mixed, tmp_path, kind):
    backup, key_file = shutil.copytree(mixed.backups[kind], tmp_path / "backup"), f"--key-file={mixed.keys}"
    flip_bit(max(backup.glob("blobs/*/*"), key=lambda each: each.stat().st_size), 50_000)
    for arguments in (("backup", "--verify"), ("restore", "--to", str(tmp_path / "tree"))):
        done = callfs(*arguments, str(backup), key_file)
        assert (done.returncode, done.stderr.count("/secret-name/"), "damaged" in done.stderr) == (1, 1, True)
    assert len(tree_of(tmp_path / "tree").items() & mixed.files.items()) == len(mixed.files) - 1
    flip_bit(backup / METADATA)
    for arguments in (("backup", "--verify"), ("restore", "--to", str(tmp_path / "other"))):
        done = callfs(*arguments, str(backup), key_file)
        assert (done.returncode, "metadata.jsonl is unusable: it is damaged" in done.stderr) == (1, True)


def test_a_flipped_key_number_in_a_plaintext_backup_is_damage(mixed, tmp_path):
    backup = shutil.copytree(mixed.backups["plain"], tmp_path / "backup")
    (backup / METADATA).write_bytes(
        (backup / METADATA).read_bytes().replace(b'"blob":{"id":"0', b'"blob":{"id":"1')
    )
    done = callfs("backup", "--verify", str(backup))
    assert (done.returncode, "checksum doesn't match" in done.stderr) == (1, True)


def test_damage_on_the_node_is_named_and_the_older_backup_is_kept(mixed, copy, tmp_path):
    backups = tmp_path / "backups"
    succeeds(copy, "backup", str(backups))
    for key in "01":
        flip_bit(blob_at(copy, mixed.keys, f"/secret-name/{key}/whole"))
    with closing(sqlite3.connect(copy.database, isolation_level=None)) as connection:
        connection.execute("UPDATE contents SET data = zeroblob(length(data)) WHERE blob_id LIKE '2%'")
    for arguments in (("fsck", "--deep"), ("export", str(tmp_path / "tree")), ("backup", str(tmp_path / "fresh"))):
        done = command(copy, *arguments)
        named = {path for path in mixed.files if path in done.stdout + done.stderr}
        assert (done.returncode, named) == (
            1,
            {f"/secret-name/{each}" for each in ("0/whole", "1/whole", "2/inline")},
        )
    assert "Kept " in command(copy, "backup", "--keep=1", str(backups)).stderr
    assert "damaged (inline): /secret-name/2/inline" in command(copy, "backup", "--verify", str(backups)).stderr
    assert exposures(mixed.files, backups, tmp_path / "fresh") == []


def test_backups_follow_a_rewrite_and_older_ones_still_repair(mixed, copy, tmp_path):
    backups = shutil.copytree(mixed.folder / "backups", tmp_path / "backups")
    arguments = ("backup", "--verify-every=1000", "--json", str(backups))
    assert [json.loads(succeeds(copy, *arguments).stdout)["unread_blobs"] > 0 for _ in range(2)] == [False, True]
    assert exposures(mixed.files, generations(backups)[-1]) == []
    encryption(copy.start(), "rewrite")
    eventually(lambda: {blob.name[0] for blob in copy.blobs()} == {"2"}, what="the deletion of the old blobs")
    path = "/secret-name/0/whole"
    flip_bit(blob_at(copy, mixed.keys, path))
    succeeds(copy, "restore", str(mixed.backups["node"]), "--path", path, "--overwrite")
    assert served(copy, mixed.files) == mixed.files
    eventually(lambda: len(copy.blobs()) == 12, what="the deletion of the damaged blob")
    copy.terminate()
    for backup in mixed.backups.values():
        flip_bit(blob_at(copy, mixed.keys, path))
        blob_at(copy, mixed.keys, "/secret-name/0/coded").unlink()
        assert "verified 2 blobs" in succeeds(copy, "restore", str(backup), "--deep").stdout
        assert exposures(mixed.files, copy.root) == []

    done = succeeds(copy, "backup", "--keep=1", str(backups))
    assert ("Removed 4 older" in done.stdout, "unencrypted" in done.stderr) == (True, False)
    assert exposures(mixed.files, backups) == list(backups.glob(f"*/{DAMAGE_MARK}")) == []

    encryption(copy.start(), "disable")
    succeeds(copy, "backup", "--keep=1", str(backups))
    assert callfs("backup", "--verify", str(generations(backups)[-1])).returncode == 2
    succeeds(copy, "restore", str(backups), "--to", str(tmp_path / "tree"))
    assert tree_of(tmp_path / "tree") == mixed.files


def test_a_repair_blames_the_backup_only_for_content_that_it_had(mixed, copy, tmp_path):
    backup = shutil.copytree(mixed.backups["plain"], tmp_path / "backup")
    flip_bit(max(backup.glob("blobs/*/*"), key=lambda each: each.stat().st_size))
    for key in "01":
        blob_at(copy, mixed.keys, f"/secret-name/{key}/whole").unlink()
    done = command(copy, "restore", str(backup))
    assert (done.returncode, [path for path in mixed.files if path in done.stderr]) == (1, ["/secret-name/0/whole"])


def test_backups_during_a_rewrite_are_complete(mixed, copy, tmp_path):
    with callfs_begun("encryption", "rewrite", "-c", str(copy.start().config_path)) as rewrite:
        succeeds(copy, "backup", str(backups := tmp_path / "backups"))
        while rewrite.poll() is None:
            succeeds(copy, "backup", "--keep=1000", str(backups))
    assert rewrite.returncode == 0
    succeeds(copy, "backup", "--verify", str(backups))
    assert exposures(mixed.files, backups) == []


def test_a_key_file_among_the_backups_is_reported_and_one_in_the_data_directory_is_not_saved(mixed, copy, tmp_path):
    (backups := tmp_path / "backups").mkdir()
    copy.write_config(with_key_file(shutil.copy(mixed.keys, copy.root / "blobs")))
    assert "key file" not in succeeds(copy, "backup", "--include-secrets", str(backups)).stderr
    assert files_with(load_keyring(mixed.keys).loaded[1].secret, backups) == []
    key_file = shutil.copy(mixed.keys, backups)
    assert "stored with the backups" in succeeds(copy, "backup", str(backups), f"--key-file={key_file}").stderr


@pytest.mark.moto
def test_content_in_the_bucket_with_unencrypted_disks(start_daemon, tmp_path, request):
    request.addfinalizer(end_shared_servers)
    saved, node = tmp_path / "saved.keys", start_daemon(merged(SETTINGS, Bucket("encrypted-backups/").settings()))
    files = write_files(node.client(), "0")
    enable(saved, node, options=["--except-disks"])
    files |= write_files(node.client(), "1")
    succeeds(node, "fsck", "--deep")
    assert "checksums" not in "".join(
        each for each in command(node, "doctor").stdout.splitlines() if "FINDING" in each
    )
    succeeds(node, "export", str(tmp_path / "exported"))
    succeeds(node, "backup", str(tmp_path / "without"))
    succeeds(node, "restore", str(tmp_path / "without"), "--to", str(tmp_path / "restored"))
    assert tree_of(tmp_path / "exported") == tree_of(tmp_path / "restored") == files
    for name, kind in KINDS.items():
        succeeds(node, "backup", *kind, "--include-s3", str(tmp_path / name))
        succeeds(node, "backup", "--verify", str(tmp_path / name))
        assert exposures(files, tmp_path / name, tmp_path / "without") == []
        new = start_daemon(with_key_file(saved), start=False)
        succeeds(new, "restore", str(tmp_path / name), "--deep")
        assert served(new.start(), files) == files


@pytest.mark.moto
@pytest.mark.parametrize("kind", KINDS)
def test_a_restore_brings_back_the_objects_that_a_rewrite_has_deleted(start_daemon, tmp_path, request, kind):
    request.addfinalizer(end_shared_servers)
    bucket, saved, backups = Bucket(f"rewritten-{kind}/"), tmp_path / "saved.keys", str(tmp_path / "backups")
    node, files = start_daemon(merged(SETTINGS, bucket.settings())), {"/in-s3": marked(5000)}
    node.client().put("/in-s3", files["/in-s3"])
    succeeds(node, "backup", *KINDS[kind], "--include-s3", backups)
    intact = start_daemon(merged(SETTINGS, bucket.settings()), start=False)
    assert "S3" not in succeeds(intact, "restore", backups).stderr
    (old,) = bucket.keys()
    enable(saved, node)
    encryption(node, "rewrite", "--keep-old", "0")
    eventually(lambda: old not in bucket.keys(), what="the deletion of the old object")  # noqa: SIM118
    node.terminate()

    new = start_daemon(merged(with_key_file(saved), bucket.settings()), start=False)
    assert "Wrote 1 object" in succeeds(new, "restore", backups).stdout
    assert served(new.start(), files) == files


def test_a_restore_warns_that_it_undoes_a_key_rotation(mixed, start_daemon, tmp_path):
    shutil.copy(mixed.keys, newer := tmp_path / "newer.keys")
    for key_file in (mixed.keys, keygen(newer)):
        node = start_daemon(with_key_file(key_file), start=False)
        said = succeeds(node, "restore", str(mixed.backups["node"])).stderr
        assert ("newer key" in said, "callfs encryption enable" in said) == (key_file == newer,) * 2


def test_a_restore_reports_the_keys_that_only_the_data_directory_needs(mixed, start_daemon, tmp_path):
    backup = shutil.copytree(mixed.backups["plain"], tmp_path / "backup")
    shutil.copy(mixed.node.root / "identity.json", backup)
    said = succeeds(start_daemon(SETTINGS, start=False), "restore", str(backup)).stderr
    assert "cannot start yet: this node needs the encryption key 1" in said


def test_a_backup_under_another_key_does_not_block_the_verification_of_the_others(mixed, tmp_path):
    backups = shutil.copytree(mixed.folder / "backups", tmp_path / "backups")
    foreign = backups / mixed.backups["node"].name / "backup.json"
    foreign.write_text(foreign.read_text().replace(load_keyring(mixed.keys).fingerprints[1], "0" * 32))
    done = callfs("backup", "--verify", str(backups), f"--key-file={mixed.keys}")
    assert (done.returncode, done.stdout.count("is intact"), "damage" in done.stderr) == (2, 2, False)
    assert f"Skipped: the backup {foreign.parent} needs" in done.stderr
    flip_bit(backups / mixed.backups["plain"].name / METADATA, 0)
    done = callfs("backup", "--verify", str(backups), f"--key-file={mixed.keys}")
    assert (done.returncode, "damage was found in 1 backup" in done.stderr) == (2, True)


def test_the_rotation_rereads_a_backup_from_before_a_rewrite_only_for_missing_content(
    mixed, copy, tmp_path, monkeypatch
):
    backups, path = tmp_path / "backups", "/secret-name/1/whole"
    for _ in range(3):
        succeeds(copy, "backup", str(backups))
    encryption(copy.start(), "rewrite")
    eventually(lambda: {blob.name[0] for blob in copy.blobs()} == {"2"}, what="the deletion of the old blobs")
    succeeds(copy, "backup", "--keep=4", str(backups))
    _, oldest, before, created = generations(backups)
    read, can_read = [], ContentReader.can_read
    monkeypatch.setattr(ContentReader, "can_read", lambda self, file: read.append(file) or can_read(self, file))

    def prune(keep):
        node = read_manifest(created).instance_id
        return prune_backups(backups, keep, node, created=created, keys=load_keyring(mixed.keys))

    assert (prune(3), read) == (1, [])
    old_name, new_name = (blob_at(each, mixed.keys, path).name for each in (mixed.node, copy))
    next(created.glob(f"blobs/*/{new_name}")).unlink()
    flip_bit(next(before.glob(f"blobs/*/{old_name}")))
    assert (prune(2), oldest.exists()) == (0, True)
    assert {file.inode.path for file in read} == {path}
