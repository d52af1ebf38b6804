"""Server-side copies and completions, which the kernel performs if the content stays on the node's disk."""

import base64
import hashlib
import random
import zlib
from contextlib import closing

import pytest

from callfs.backends.localfs.extents import shared_bytes
from tests.acceptance.s3_api.test_multipart import FIRST, LAST, MIB, Upload
from tests.support.daemon import Daemon
from tests.support.loop_disks import loop_disks
from tests.support.s3_api import new_bucket, refused, s3_client, s3_settings

DATA = random.Random(2).randbytes(MIB + 1)
ETAG = f'"{hashlib.md5(DATA, usedforsecurity=False).hexdigest()}"'


def encoded(digest):
    return base64.b64encode(digest).decode()


def copy(s3, bucket, **options):
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/key", **options)
    return s3.get_object(Bucket=bucket, Key="copy", ChecksumMode="ENABLED")


def test_a_copy_has_the_digests_of_its_content(s3, alice, bucket):
    s3.put_object(Bucket=bucket, Key="key", Body=DATA, ChecksumAlgorithm="CRC32", Metadata={"a": "b"})
    found = copy(s3, bucket)
    assert (found["ETag"], found["ChecksumCRC32"]) == (ETAG, encoded(zlib.crc32(DATA).to_bytes(4)))
    assert (found["Body"].read(), found["Metadata"]) == (DATA, {"a": "b"})
    found = copy(s3, bucket, ChecksumAlgorithm="SHA256")
    assert (found["ETag"], found["ChecksumSHA256"]) == (ETAG, encoded(hashlib.sha256(DATA).digest()))
    assert found["Body"].read() == DATA


def test_a_source_without_an_md5(s3, alice, bucket):
    Upload.begin(s3, bucket).add(DATA).complete()
    found = copy(s3, bucket)
    assert (found["ETag"], found["Body"].read()) == (ETAG, DATA)
    assert alice.put(f"/{bucket}/key", DATA).status == 200
    found = copy(s3, bucket)
    assert (found["ETag"], found["Body"].read()) == (ETAG, DATA)


def test_a_damaged_source_is_not_copied(start_s3):
    daemon = start_s3()
    s3 = s3_client(daemon)
    s3.put_object(Bucket=(bucket := new_bucket(s3)), Key="key", Body=DATA)
    with daemon.blob_of(DATA).open("r+b") as blob:
        blob.seek(MIB - 10)
        blob.write(b"damage")
    with refused(503, "ServiceUnavailable"):
        copy(s3, bucket)
    with refused(404, "NoSuchKey"):
        s3.get_object(Bucket=bucket, Key="copy")


def test_a_copy_is_held_to_the_size_limit(start_s3):
    daemon = start_s3()
    s3 = s3_client(daemon)
    s3.put_object(Bucket=(bucket := new_bucket(s3)), Key="key", Body=DATA)
    daemon.write_config({"server": {"max_upload_bytes": MIB}})
    daemon.restart()
    with refused(400, "EntityTooLarge"):
        copy(s3_client(daemon), bucket)


@pytest.mark.root
def test_xfs_shares_the_extents_of_parts_but_not_of_copies(tmp_path):
    def blobs_of(content):
        return [path for path in (disks.inside / "callfs/blobs").glob("*/*") if path.stat().st_size == len(content)]

    with loop_disks(tmp_path) as disks:
        disks.create("mkfs.xfs", "a")
        settings = s3_settings(disks.settings() | {"server": {"min_free_bytes": 0}})
        with closing(Daemon(tmp_path, settings, wrapper=disks.forking_wrapper)) as daemon:
            s3 = s3_client(daemon.start())
            s3.put_object(Bucket=(bucket := new_bucket(s3)), Key="key", Body=DATA)
            assert copy(s3, bucket)["Body"].read() == DATA
            assert [shared_bytes(str(path), len(DATA)) for path in blobs_of(DATA)] == [0, 0]

            upload = Upload.begin(s3, bucket).add(part := FIRST + bytes(64 * 1024), LAST)  # it has no slot
            with blobs_of(part)[0].open("rb"):  # keeps the part's extents after its deletion
                upload.complete()
                assert [shared_bytes(str(path), len(part)) for path in blobs_of(part + LAST)] == [len(part)]
            assert upload.read()["Body"].read() == part + LAST
