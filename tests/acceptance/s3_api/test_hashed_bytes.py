"""One SHA-256 of an upload serves its signature, its checksum header and its stored digest."""

import hashlib
import sys

import pytest

from tests.acceptance.s3_api.test_objects import checksum
from tests.contract.backends import content
from tests.support.s3_api import RawS3, error_of, s3_settings

UNSIGNED = {"x-amz-content-sha256": "UNSIGNED-PAYLOAD"}


@pytest.mark.slow
def test_an_object_is_hashed_once(start_daemon):
    node = start_daemon(s3_settings(), launcher=(sys.executable, "-m", "tests.support.hash_daemon"))
    raw = RawS3(node)
    assert raw("PUT", "/bucket").status == 200

    def total():
        assert raw("HEAD", "/bucket").status == 200
        return int(node.config_path.with_name("hashed").read_text())

    for data in (content(100_000), content(1_500_000)):
        declared = {"x-amz-checksum-sha256": checksum("sha256", data)}
        for headers in ({}, declared, declared | UNSIGNED):
            before = total()
            assert raw("PUT", "/bucket/key", data, headers).status == 200
            assert total() - before == len(data), headers


def test_a_wrong_checksum_stores_nothing(s3, raw, bucket):
    wrong = {"x-amz-checksum-sha256": checksum("sha256", b"other"), **UNSIGNED}
    upload_id = s3.create_multipart_upload(Bucket=bucket, Key="key")["UploadId"]
    for query in ("", f"?partNumber=1&uploadId={upload_id}"):
        for size in (0, 5, 100_000, 300_000):
            assert error_of(raw("PUT", f"/{bucket}/key{query}", bytes(size), wrong)) == (400, "BadDigest")
    assert error_of(raw("PUT", f"/{bucket}/directory/", b"", wrong)) == (400, "BadDigest")
    assert not s3.list_parts(Bucket=bucket, Key="key", UploadId=upload_id).get("Parts")
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


@pytest.mark.parametrize("mib", [1, 5, 17])
def test_a_wrong_digest_replaces_nothing(s3, raw, bucket, mib):
    """The sizes are those of one job, of a regular part, and of an object whose MD5 has its own jobs."""
    data = content(mib << 20)
    upload_id = s3.create_multipart_upload(Bucket=bucket, Key="parts")["UploadId"]
    for target in (f"/{bucket}/key", f"/{bucket}/parts?partNumber=1&uploadId={upload_id}"):
        etag = raw("PUT", target, data, {"Content-MD5": checksum("md5", data), **UNSIGNED})["ETag"]
        assert etag == f'"{hashlib.md5(data).hexdigest()}"'
        for name, algorithm in (("Content-MD5", "md5"), ("x-amz-checksum-crc32", "crc32")):
            answer = raw("PUT", target, data[::-1], {name: checksum(algorithm, data), **UNSIGNED})
            assert error_of(answer) == (400, "BadDigest")
    parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
    s3.complete_multipart_upload(Bucket=bucket, Key="parts", UploadId=upload_id, MultipartUpload=parts)
    assert raw("GET", f"/{bucket}/key").body == raw("GET", f"/{bucket}/parts").body == data
