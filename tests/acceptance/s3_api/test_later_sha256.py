"""The clients and tools, before and after the object of a multipart upload gets its SHA-256."""

import hashlib
import zlib

import pytest

from callfs.client import Client, local_files
from tests.acceptance.importing.conftest import importing
from tests.acceptance.s3_api.test_multipart import Upload
from tests.acceptance.s3_api.test_multipart import cluster as cluster
from tests.acceptance.s3_api.test_unsigned_parts import PARTS, check_file
from tests.acceptance.test_cluster_recovery import succeeds
from tests.support.daemon import callfs
from tests.support.damage import flip
from tests.support.encryption import enable, encryption
from tests.support.following import log_in
from tests.support.s3_api import new_bucket, s3_client
from tests.support.waiting import eventually

CONTENT, OTHER = (each + b"end" for each in PARTS)
PAUSED = {"erasure": {"scrub_rate": 1}}


def upload(node, bucket, key="key", content=CONTENT, **options):
    s3 = s3_client(node, s3={"payload_signing_enabled": False})
    Upload.begin(s3, bucket, key, **options).add(content[:-3], content[-3:]).complete()
    return f"/{bucket}/{key}"


def head(node, path):
    answer = node.client("carol").request("HEAD", f"/v1/files{path}")
    assert answer.status == 200
    return answer


def resume(node):
    """Restart a node at the default rate. It is killed, so only the completion can have recorded the work."""
    node.kill()
    node.write_config({"erasure": {"scrub_rate": "32MiB"}})
    node.start()


def run(node, *arguments):
    variables = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys["alice"]}
    result = callfs(*map(str, arguments), environment=variables)
    assert result.returncode == 0, result.stderr


@pytest.fixture
def paused(start_s3):
    return start_s3(PAUSED)


def test_a_worker_wakes_the_scrubber(daemon, bucket):
    check_file(daemon, upload(daemon, bucket), CONTENT)
    entries = daemon.client().request("GET", f"/v1/directories/{bucket}?details=true").json()["items"]
    assert [each["details"]["sha256"] for each in entries] == [hashlib.sha256(CONTENT).hexdigest()]


@pytest.mark.slow
def test_every_node_of_a_cluster_learns_it(cluster):
    first, *others = cluster.nodes
    path = upload(first, new_bucket(s3_client(first)))
    for node in others:
        check_file(node, path, CONTENT)


@pytest.mark.slow
def test_the_work_follows_the_content_through_a_crash(paused):
    s3 = s3_client(paused)
    bucket = new_bucket(s3)
    run(paused, "policy", "set", f"/{bucket}", "--keep", "1d")
    renamed, deleted, overwritten = (upload(paused, bucket, key) for key in "abc")
    upload(paused, bucket, "c", OTHER)
    run(paused, "mv", renamed, renamed := f"/{bucket}/renamed")
    run(paused, "rm", deleted)
    run(paused, "trash", "restore", deleted)

    def validators():
        described, answer = s3.head_object(Bucket=bucket, Key="c"), head(paused, overwritten)
        return described["ETag"], described["LastModified"], answer["ETag"], answer["X-CallFS-MTime"]

    before = validators()
    assert head(paused, overwritten).get("Repr-Digest") is None
    resume(paused)
    s3 = s3_client(paused)
    for path, content in {renamed: CONTENT, deleted: CONTENT, overwritten: OTHER}.items():
        check_file(paused, path, content)
    assert validators() == before
    with Client(paused.origin, paused.keys["alice"]) as client:
        (item,) = client.history(overwritten)
        sha256 = eventually(lambda: client.stat(overwritten, version=item.version).sha256)
    assert sha256 == hashlib.sha256(CONTENT).digest()


@pytest.mark.slow
def test_a_sync_copies_only_what_differs(paused, tmp_path):
    bucket = new_bucket(s3_client(paused))
    assert zlib.crc32(CONTENT) == zlib.crc32(OTHER)
    same, different = upload(paused, bucket, "a/f"), upload(paused, bucket, "b/f", OTHER)
    (local := tmp_path / "local").mkdir()
    (local / "f").write_bytes(CONTENT)

    def sync():
        run(paused, "sync", f":/{bucket}/a", f":/{bucket}/b")
        run(paused, "sync", "--checksum", local, f":/{bucket}/a")
        return (
            head(paused, same)["ETag"],
            head(paused, different)["ETag"],
            head(paused, different)["X-CallFS-MTime"],
        )

    original = head(paused, same)["ETag"]
    assert sync()[0] == original
    assert paused.client().get(different).body == CONTENT
    synced = sync()
    resume(paused)
    check_file(paused, same, CONTENT)
    assert sync() == synced


@pytest.mark.slow
def test_a_sync_between_servers_copies_once(paused, daemon, bucket, tmp_path):
    source = new_bucket(s3_client(paused))
    path, variables = upload(paused, source), dict.fromkeys(("XDG_CONFIG_HOME", "XDG_STATE_HOME"), str(tmp_path))

    def sync():
        log_in(variables, a=(paused.origin, paused.keys["alice"]), b=(daemon.origin, daemon.keys["alice"]))
        result = callfs("sync", f"a:/{source}", f"b:/{bucket}", environment=variables)
        assert result.returncode == 0, result.stderr
        return head(daemon, f"/{bucket}/key")["ETag"]

    etag = sync()
    check_file(daemon, f"/{bucket}/key", CONTENT)
    assert sync() == etag
    resume(paused)
    check_file(paused, path, CONTENT)
    assert sync() == etag


@pytest.mark.slow
def test_a_partial_download_that_cannot_be_verified_is_not_used(paused, tmp_path, monkeypatch):
    monkeypatch.setattr(local_files, "MIN_RESUMABLE_BYTES", 1)
    path = upload(paused, new_bucket(s3_client(paused)))
    (local := tmp_path / "local").mkdir()

    def give_up(_count):
        raise KeyboardInterrupt

    with Client(paused.origin, paused.keys["alice"]) as client:
        with pytest.raises(KeyboardInterrupt):
            client.download(path, local / "f", progress=give_up)
        (partial,) = local.iterdir()
        flip(partial, 0)
        client.download(path, local / "f")
    assert (local / "f").read_bytes() == CONTENT


@pytest.mark.slow
def test_a_two_way_sync_sees_no_change(paused, tmp_path):
    bucket = new_bucket(s3_client(paused))
    paths = [upload(paused, bucket, key) for key in ("both", "new", "edited")]
    (local := tmp_path / "local").mkdir()
    (local / "both").write_bytes(CONTENT)
    etags = [head(paused, path)["ETag"] for path in paths[:2]]
    run(paused, "sync", "--two-way", local, f":/{bucket}")
    (local / "edited").write_bytes(OTHER)
    resume(paused)
    for path in paths:
        check_file(paused, path, CONTENT)
    run(paused, "sync", "--two-way", local, f":/{bucket}")
    files = {each.name: each.read_bytes() for each in local.iterdir() if each.is_file() and each.name[0] != "."}
    assert files == {"both": CONTENT, "new": CONTENT, "edited": OTHER}
    assert [head(paused, path)["ETag"] for path in paths[:2]] == etags
    check_file(paused, paths[2], OTHER)


@pytest.mark.slow
def test_an_import_keeps_the_attributes(paused, start_s3):
    bucket, target = new_bucket(s3_client(paused)), start_s3()
    upload(paused, bucket, Metadata={"a": "b"})
    variables = {"CALLFS_IMPORT_API_KEY": paused.keys["carol"]}
    importing(target, "--owner", "alice", f"{paused.origin}/{bucket}", "/imported", **variables)
    check_file(target, "/imported/key", CONTENT)
    assert head(target, "/imported/key")["X-CallFS-Meta-a"] == "b"


@pytest.mark.slow
def test_an_import_waits_for_the_digest_of_its_destination(paused, tmp_path):
    bucket = new_bucket(s3_client(paused))
    path = upload(paused, bucket)
    (local := tmp_path / "local").mkdir()
    (local / "key").write_bytes(CONTENT)
    assert "retry later" in importing(paused, "--owner", "alice", local, f"/{bucket}", status=5).stderr
    resume(paused)
    check_file(paused, path, CONTENT)
    importing(paused, "--owner", "alice", local, f"/{bucket}")


@pytest.mark.slow
def test_an_export_takes_no_crc_for_proof(paused, tmp_path):
    path = upload(paused, new_bucket(s3_client(paused)))
    succeeds(paused, "backup", str(backups := tmp_path / "backups"))
    export = ("restore", str(backups), "--to", str(tmp_path / "export"))
    for _ in range(2):
        assert (result := callfs(*export)).returncode == 0, result.stderr
    (tmp_path / "export" / path[1:]).write_bytes(OTHER)
    assert "not written" in callfs(*export).stderr


@pytest.mark.slow
@pytest.mark.parametrize("is_encrypted", [pytest.param(False, marks=pytest.mark.full), True])
def test_backup_restore_and_repair(paused, start_s3, tmp_path, is_encrypted):
    bucket, backups, settings = new_bucket(s3_client(paused)), tmp_path / "backups", {}
    files = {upload(paused, bucket, "a"): CONTENT, upload(paused, bucket, "b", OTHER): OTHER}
    blob = paused.blob_of(CONTENT)
    if is_encrypted:
        enable(keys := tmp_path / "keys", paused)
        encryption(paused, "rewrite")
        settings = {"encryption": {"key_file": str(keys)}}
    succeeds(paused, "backup", "--cluster", str(backups))
    new = start_s3(settings, start=False)
    succeeds(new, "restore", str(backups), "--deep")
    new.start()
    resume(paused)
    for path, content in files.items():
        check_file(new, path, content)
        check_file(paused, path, content)
    if not is_encrypted:  # the backup predates the SHA-256
        flip(blob, 0)
        succeeds(paused, "repair", "--deep", str(backups))
        check_file(paused, f"/{bucket}/a", CONTENT)


@pytest.mark.slow
@pytest.mark.parametrize("option", ["--rebuild-metadata", "--salvage"])
def test_the_object_is_recovered_under_its_name(paused, option):
    path = upload(paused, new_bucket(s3_client(paused)))
    paused.terminate()
    if option == "--rebuild-metadata":
        paused.database.unlink()
    paused.fsck(option)
    paused.write_config({"erasure": {"scrub_rate": "32MiB"}})
    check_file(paused.start(), path, CONTENT)
    paused.terminate()
    assert paused.fsck("--deep").returncode == 0
