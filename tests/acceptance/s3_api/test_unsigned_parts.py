"""Unsigned parts, which have only a CRC digest, through crashes, backups, salvage, buckets and upgrades."""

import hashlib
import shutil
import sqlite3
import sys
import zlib
from contextlib import closing

import pytest
from botocore.exceptions import BotoCoreError

from callfs.backends.localfs.labels import read_label
from callfs.crc_digests import NONCE_BYTES, crc_digest, is_crc_digest
from callfs.offline.generation import generations
from callfs.web.semantics.digests import repr_digest
from tests.acceptance.s3_api.test_multipart import FIRST, Upload, encoded
from tests.acceptance.test_cluster_recovery import succeeds
from tests.fs.test_stored_crc import with_fixed_crc
from tests.support.daemon import callfs
from tests.support.damage import flip
from tests.support.encryption import enable, encryption, flip_bit
from tests.support.s3_api import new_bucket, refused, s3_client, target_of
from tests.support.waiting import eventually

PARTS = with_fixed_crc(FIRST), with_fixed_crc(FIRST[::-1])
"""Different content with the same size and CRC."""
SHORT = FIRST[:300_000]


def begin(node, *parts):
    s3 = s3_client(node, s3={"payload_signing_enabled": False})
    return Upload.begin(s3, new_bucket(s3)).add(*parts)


def has_crc_digest(blob):
    return is_crc_digest(read_label(str(blob)).sha256)


def check_completion(upload, node, *parts):
    assert [each["ETag"] for each in upload.parts] == [f'"{hashlib.md5(part).hexdigest()}"' for part in parts]
    upload.s3 = s3_client(node)
    upload.complete()
    check_file(node, f"/{upload.target['Bucket']}/key", b"".join(parts))


def check_file(node, path, content):
    client = node.client("carol")
    eventually(lambda: client.request("HEAD", f"/v1/files{path}").get("Repr-Digest"), what="the SHA-256")
    answer = client.get(path)
    assert answer.body == content
    assert answer["Repr-Digest"] == repr_digest(hashlib.sha256(content).digest())


def test_a_single_part_gives_its_file_a_sha256(daemon):
    upload = begin(daemon, SHORT)
    assert has_crc_digest(daemon.blob_of(SHORT))
    check_completion(upload, daemon, SHORT)


def test_presigned_and_copied_parts(daemon, raw):
    upload, content = begin(daemon), SHORT + b"presigned"
    url = upload.s3.generate_presigned_url("upload_part", upload.target | {"PartNumber": 1})
    assert raw.send("PUT", target_of(url), content).status == 200
    source = daemon.client().stored(f"/{upload.target['Bucket']}/source", content)
    upload.s3.upload_part_copy(**upload.target, PartNumber=2, CopySource=source)
    assert sorted(map(has_crc_digest, daemon.blobs_of(content))) == [False, True, True]


@pytest.mark.slow
def test_a_streamed_part_with_a_trailer(tls_daemon):
    """Over TLS, boto3 sends its checksum in a trailer."""
    upload = begin(tls_daemon).add(SHORT, ChecksumAlgorithm="SHA256")
    assert upload.parts[0]["ChecksumSHA256"] == encoded(hashlib.sha256(SHORT).digest())
    assert has_crc_digest(tls_daemon.blob_of(SHORT))


def test_a_crash_that_loses_the_sidecars(start_s3):
    node = start_s3(launcher=(sys.executable, "-m", "tests.support.failing_daemon", "write.before_command", "3"))
    upload = begin(node, *PARTS)
    with pytest.raises(BotoCoreError):
        upload.complete()
    node.wait_ended()
    shutil.rmtree(node.root / "sums")
    flip(node.blob_of(PARTS[1]), 1000)
    assert node.fsck("--deep").stdout.count("has changed") == 1
    node.start()
    with refused(400, "InvalidPart"):
        upload.complete()
    upload.parts.pop()
    check_completion(upload.add(PARTS[1]), node, *PARTS)


@pytest.mark.slow
@pytest.mark.full_if(kind="--keep=1")
@pytest.mark.parametrize("kind", ["--keep=1", "--cluster"])
@pytest.mark.parametrize("is_encrypted", [pytest.param(False, marks=pytest.mark.full), True])
def test_backup_and_restore(start_s3, tmp_path, kind, is_encrypted):
    node, backups, settings, options = start_s3(), tmp_path / "backups", {}, []
    upload = begin(node, PARTS[0])
    if is_encrypted:
        enable(keys := tmp_path / "keys", node)
        encryption(node, "rewrite")
        settings, options = {"encryption": {"key_file": str(keys)}}, [f"--key-file={keys}"]
    upload.add(PARTS[1])
    succeeds(node, "backup", kind, str(backups))
    (backup,) = generations(backups)
    assert callfs("backup", "--verify", str(backup), *options).returncode == 0
    new = start_s3(settings, start=False)
    succeeds(new, "restore", str(backups), "--deep")
    check_completion(upload, new.start(), *PARTS)
    flip_bit(next(backup.glob("blobs/*/*")))
    assert callfs("backup", "--verify", str(backup), *options).returncode != 0


@pytest.mark.slow
@pytest.mark.parametrize("option", ["--rebuild-metadata", "--salvage"])
def test_a_part_without_its_upload_is_recovered_as_a_file(start_s3, option):
    node = start_s3()
    upload = begin(node, SHORT, SHORT[1:])
    node.terminate()
    flip(node.blob_of(SHORT[1:]), 0)
    if option == "--salvage":
        with closing(sqlite3.connect(node.database)) as database, database:
            assert database.execute("DELETE FROM inodes WHERE name = ?", (upload.target["UploadId"],)).rowcount
    else:
        node.database.unlink()
    node.fsck(option)
    client = node.start().client("carol")
    entries = client.request("GET", "/v1/directories/?recursive=true").json()["items"]
    paths = {each["size"]: each["path"] for each in entries}
    check_file(node, paths[len(SHORT)], SHORT)
    assert client.get(paths[len(SHORT) - 1]).json()["code"] == "CONTENT_LOST"


@pytest.mark.slow
def test_files_that_have_kept_a_crc_digest(start_s3, tmp_path):
    node, other = start_s3({"erasure": {"enabled": True}}), SHORT[::-1]
    bucket = new_bucket(s3_client(node))
    files = {"whole/f": (SHORT, ""), "coded/f": (other, "erasure=true")}
    for key, (content, query) in files.items():
        assert node.client().put(f"/{bucket}/{key}", content, query).status == 201
    node.terminate()
    with closing(sqlite3.connect(node.database)) as database, database:
        for content in (SHORT, other):
            digests = crc_digest(bytes(NONCE_BYTES), zlib.crc32(content)), hashlib.sha256(content).digest()
            assert database.execute("UPDATE blobs SET sha256 = ? WHERE sha256 = ?", digests).rowcount
    client, s3 = node.start().client(), s3_client(node)

    def run(*arguments):
        result = callfs(*arguments, environment={"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": client.key})
        assert result.returncode == 0, result.stderr

    entries = client.request("GET", f"/v1/directories/{bucket}?recursive=true&details=true").json()["items"]
    assert ["sha256" in each["details"] for each in entries if each["type"] == "file"] == [False, False]
    manifest = client.request("GET", f"/v1/files/{bucket}/coded/f?manifest=true").json()
    assert manifest.keys() & {"sha256", "shards"} == {"shards"}
    run("get", "-r", f"/{bucket}", str(tmp_path / "got"))
    run("cp", "-r", f"/{bucket}", "/copy")
    for key, (content, _) in files.items():
        assert (tmp_path / "got" / key).read_bytes() == content
        check_file(node, f"/copy/{key}", content)
        s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/{key}")
        check_file(node, f"/{bucket}/copy", content)
    for _ in range(2):  # the second export compares the existing files
        succeeds(node, "export", str(tmp_path / "export"))
    run("sync", f":/{bucket}/whole", f":/{bucket}/coded")
    check_file(node, f"/{bucket}/coded/f", SHORT)
