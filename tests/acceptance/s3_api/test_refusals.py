"""Refusals of the S3 API that no other check would make in their place."""

import pytest

from tests.acceptance.test_permission_levels import call
from tests.acceptance.test_webdav import LOCK
from tests.support.s3_api import RawS3, error_of, refused, s3_client

DENIED = (403, "AccessDenied")


@pytest.mark.parametrize("setting", ["acl", "encryption", "lifecycle", "requestPayment", "tagging", "website"])
def test_a_stranger_cannot_read_a_setting(daemon, bucket, setting):
    assert error_of(RawS3(daemon, "bob")("GET", f"/{bucket}?{setting}")) == DENIED


@pytest.mark.parametrize("setting", ["cors", "encryption", "lifecycle", "object-lock", "versioning"])
def test_a_strangers_setting_is_refused_before_it_is_parsed(daemon, bucket, setting):
    assert error_of(RawS3(daemon, "bob")("PUT", f"/{bucket}?{setting}", b"<")) == DENIED


@pytest.mark.parametrize("setting", ["cors", "encryption", "lifecycle", "website"])
def test_a_stranger_cannot_delete_a_setting(daemon, bucket, setting):
    assert error_of(RawS3(daemon, "bob")("DELETE", f"/{bucket}?{setting}")) == DENIED


def test_a_stranger_cannot_learn_that_a_key_is_missing(daemon, bucket):
    assert error_of(RawS3(daemon, "bob")("GET", f"/{bucket}/missing")) == DENIED


def test_an_anonymous_request_cannot_guess_the_owner(daemon, bucket):
    for owner in ("alice", "bob"):
        answer = RawS3(daemon, None)("GET", f"/{bucket}/key", headers={"x-amz-expected-bucket-owner": owner})
        assert b"an expected bucket owner needs a signature" in answer.body


def test_a_copy_checks_the_expected_owner_of_its_source(s3, bucket):
    s3.put_object(Bucket=bucket, Key="a")
    with refused(*DENIED):
        s3.copy_object(Bucket=bucket, Key="b", CopySource=f"{bucket}/a", ExpectedSourceBucketOwner="bob")


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ("AWSAccessKeyId=&Signature=a&Expires=1", b"needs the parameters"),
        ("AWSAccessKeyId=a&Signature=&Expires=1", b"needs the parameters"),
        ("AWSAccessKeyId=a&Signature=a&Expires=", b"needs the parameters"),
        ("AWSAccessKeyId=a&Signature=a&Expires=soon", b"number of seconds"),
    ],
)
def test_a_malformed_version_2_url(raw, query, message):
    answer = raw.send("GET", f"/bucket/key?{query}")
    assert error_of(answer) == DENIED
    assert message in answer.body


def test_a_date_before_1970(raw):
    headers = {"Authorization": "AWS a:b", "Date": "Tue, 07 Jul 1950 21:53:04 GMT"}
    assert error_of(raw.send("GET", "/", headers=headers)) == DENIED


def test_a_webdav_lock_protects_a_directory_from_a_marker(alice, raw, bucket):
    assert raw("PUT", f"/{bucket}/d/file", b"").status == 200
    assert alice.request("LOCK", f"/dav/{bucket}/d", LOCK).status == 200
    assert b"locked" in raw("PUT", f"/{bucket}/d/", b"").body


def test_a_webdav_lock_protects_the_current_version(alice, s3, raw, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for _ in range(2):
        version = s3.put_object(Bucket=bucket, Key="a", Tagging="a=b")["VersionId"]
    assert alice.request("LOCK", f"/dav/{bucket}/a", LOCK).status == 200
    assert b"locked" in raw("DELETE", f"/{bucket}/a?tagging&versionId={version}").body
    assert b"locked" in raw("DELETE", f"/{bucket}/a?versionId={version}").body


def test_a_completion_must_have_the_checksum_type_of_its_upload(s3, bucket):
    upload = {"Bucket": bucket, "Key": "a"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, ChecksumAlgorithm="SHA256")["UploadId"]
    part = s3.upload_part(**upload, PartNumber=1, Body=b"a", ChecksumAlgorithm="SHA256")
    parts = [{"PartNumber": 1, "ETag": part["ETag"], "ChecksumSHA256": part["ChecksumSHA256"]}]
    with refused(400, "BadDigest"):
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}, ChecksumType="FULL_OBJECT")


def test_a_completion_must_have_the_checksum_algorithm_of_its_parts(s3, bucket):
    upload = {"Bucket": bucket, "Key": "a"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    part = s3.upload_part(**upload, PartNumber=1, Body=b"a", ChecksumAlgorithm="SHA256")
    parts = [{"PartNumber": 1, "ETag": part["ETag"]}]
    with refused(400, "InvalidRequest"):
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}, ChecksumCRC32="AAAAAA==")


def client_of(daemon, creator, **options):
    key = call(creator, "POST", "/v1/keys", s3=True, **options)
    return s3_client(daemon, (key["access_key_id"], key["key"]))


def test_an_anonymous_listing_asks_for_a_signature(raw, bucket):
    assert b"needs a signature" in raw.send("GET", f"/{bucket}").body


def test_refused_tags_leave_no_bucket(daemon, alice, bucket):
    client, tags = client_of(daemon, alice, level="write"), [{"Key": "a", "Value": "b"}]
    with refused(*DENIED):
        client.create_bucket(Bucket=f"{bucket}-2", CreateBucketConfiguration={"Tags": tags})
    assert not alice.exists(f"/{bucket}-2")


def test_a_reader_cannot_make_an_implicit_directory_permanent(alice, bob, raw, bucket):
    call(alice, "PATCH", f"/v1/grants/{bucket}", grants={"user:bob": "read"})
    assert raw("PUT", f"/{bucket}/d/file", b"").status == 200
    assert bob.post(f"/{bucket}/d/").status == 200
    assert raw("DELETE", f"/{bucket}/d/file").status == 204
    assert not alice.exists(f"/{bucket}/d")
