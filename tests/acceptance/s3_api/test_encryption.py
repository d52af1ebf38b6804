"""SSE-S3: demanding AES256 per object and per bucket, and the header that reports it."""

import os
from contextlib import closing

import pytest
from botocore.exceptions import ClientError

from tests.acceptance.s3_api.test_clients import Shell
from tests.support import tus
from tests.support.daemon import Daemon
from tests.support.encryption import enable, encryption, files_with
from tests.support.s3 import shared_server
from tests.support.s3_api import (
    RawS3,
    error_of,
    form_request,
    new_bucket,
    refused,
    s3_client,
    s3_endpoint,
    s3_settings,
    target_of,
)
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
HEADER = "x-amz-server-side-encryption"
AES = {"ServerSideEncryption": "AES256"}
RULE = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
NOT_SET = (404, "ServerSideEncryptionConfigurationNotFoundError")
SETTINGS = {
    "backend": {"inline_max_size": 4096},
    "erasure": {"enabled": True, "data_shards": 2, "parity_shards": 1},
}
MARKER = b"a marker that must stay secret"


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    """A node with encrypted disks."""
    with closing(Daemon(tmp_path_factory.mktemp("encrypted"), s3_settings(SETTINGS))) as node:
        enable(tmp_path_factory.mktemp("keys") / "saved.keys", node.start())
        yield node


def set_default(s3, bucket, rule=RULE):
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [rule]})


def reported(s3, bucket, key, **version):
    """Return whether HEAD and GET, which must agree, report encryption."""
    head, get = (call(Bucket=bucket, Key=key, **version) for call in (s3.head_object, s3.get_object))
    get["Body"].read()
    assert head.get("ServerSideEncryption") == get.get("ServerSideEncryption") in ("AES256", None)
    return "ServerSideEncryption" in head


def begin(s3, bucket, key, **options):
    upload_id = s3.create_multipart_upload(Bucket=bucket, Key=key, **options)["UploadId"]
    return {"Bucket": bucket, "Key": key, "UploadId": upload_id}


def complete(s3, upload, part):
    return s3.complete_multipart_upload(
        **upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    )


def post(node, bucket, fields):
    form = s3_client(node).generate_presigned_post(bucket, "form", dict(fields), [fields] if fields else None)
    return RawS3(node).send("POST", f"/{bucket}", *form_request(form["fields"]))


@pytest.mark.parametrize("asked", [AES, {}], ids=["asked", "unasked"])
def test_every_write_reports_encryption(daemon, s3, bucket, asked):
    upload = begin(s3, bucket, "joined", **asked)
    responses = [s3.put_object(Bucket=bucket, Key=str(size), Body=bytes(size), **asked) for size in (0, 9, 300_000)]
    responses += [
        s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/300000", **asked),
        s3.upload_part_copy(**upload, PartNumber=2, CopySource=f"{bucket}/9"),
        part := s3.upload_part(**upload, PartNumber=1, Body=b"part"),
        complete(s3, upload, part),
    ]
    assert [each.get("ServerSideEncryption") for each in responses] == ["AES256"] * 7
    assert post(daemon, bucket, {HEADER: "AES256"} if asked else {})[HEADER] == "AES256"
    assert daemon.client().put(f"/{bucket}/coded", bytes(100_000), "erasure=true").status == 201
    assert all(reported(s3, bucket, key) for key in ("0", "9", "300000", "copy", "joined", "form", "coded"))
    assert "ServerSideEncryption" not in s3.put_object(Bucket=bucket, Key="directory/", **asked)


def test_kms_and_customer_keys_stay_refused(daemon, s3, raw, bucket):
    s3.put_object(Bucket=bucket, Key="source")
    copy = {"x-amz-copy-source": f"{bucket}/source"}
    for headers in (
        *({HEADER: value} for value in ("aws:kms", "aws:kms:dsse", "aes256", "")),
        {HEADER: "AES256", f"{HEADER}-aws-kms-key-id": "key"},
        {f"{HEADER}-customer-algorithm": "AES256"},
        {"x-amz-copy-source-server-side-encryption-customer-algorithm": "AES256"},
    ):
        for method, query, more in (("PUT", "", {}), ("PUT", "", copy), ("POST", "?uploads", {})):
            assert error_of(raw(method, f"/{bucket}/new{query}", b"", headers | more)) == (501, "NotImplemented")
    assert error_of(post(daemon, bucket, {HEADER: "aws:kms"})) == (501, "NotImplemented")
    assert error_of(raw("GET", f"/{bucket}/source", None, {HEADER: "AES256"})) == (501, "NotImplemented")
    for rule in (
        {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}},
        {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256", "KMSMasterKeyID": "key"}},
        RULE | {"BucketKeyEnabled": True},
    ):
        with refused(501, "NotImplemented"):
            set_default(s3, bucket, rule)
    for rule in ({}, {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "ROT13"}}):
        with refused(400, "MalformedXML"):
            set_default(s3, bucket, rule)
    with refused(*NOT_SET):
        s3.get_bucket_encryption(Bucket=bucket)
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 1


def test_the_default_needs_manage_to_change_and_read_to_see(daemon, s3, s3_bob, bucket):
    def grant(level):
        body = b'{"grants": {"user:bob": "%b"}}' % level
        assert daemon.client().request("PATCH", f"/v1/grants/{bucket}", body).status == 200

    set_default(s3, bucket, RULE | {"BucketKeyEnabled": False})
    with refused(403, "AccessDenied"):
        s3_bob.get_bucket_encryption(Bucket=bucket)
    grant(b"write")
    for change in (lambda: set_default(s3_bob, bucket), lambda: s3_bob.delete_bucket_encryption(Bucket=bucket)):
        with refused(403, "AccessDenied"):
            change()
    rules = s3_bob.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]["Rules"]
    assert rules == [RULE | {"BucketKeyEnabled": False}]
    grant(b"manage")
    s3_bob.delete_bucket_encryption(Bucket=bucket)
    with refused(*NOT_SET):
        s3.get_bucket_encryption(Bucket=bucket)


def test_reports_and_demands_follow_enable_rewrite_and_disable(start_s3, tmp_path):
    node = start_s3(SETTINGS)
    s3, rest = s3_client(node), node.client()
    bucket, strict = new_bucket(s3), new_bucket(s3)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    old = {"VersionId": s3.put_object(Bucket=bucket, Key="key", Body=bytes(9000))["VersionId"]}
    for key in ("asked", "by-default", "untouched"):
        s3.put_object(Bucket=strict, Key=key, Body=b"old")
    with pytest.raises(ClientError, match=r"NotImplemented.*callfs encryption enable"):
        set_default(s3, strict)

    enable(tmp_path / "saved.keys", node)
    s3.put_object(Bucket=bucket, Key="key", Body=b"new")
    assert (reported(s3, bucket, "key"), reported(s3, bucket, "key", **old)) == (True, False)
    s3.copy_object(Bucket=strict, Key="asked", CopySource=f"{strict}/asked", **AES)
    set_default(s3, strict)
    s3.copy_object(Bucket=strict, Key="by-default", CopySource=f"{strict}/by-default", MetadataDirective="REPLACE")
    assert [reported(s3, strict, key) for key in ("asked", "by-default", "untouched")] == [True, True, False]
    encryption(node, "rewrite")
    assert reported(s3, bucket, "key", **old)
    assert reported(s3, strict, "untouched")
    uploads = [begin(s3, bucket, "joined", **AES), begin(s3, strict, "joined")]
    parts = [s3.upload_part(**each, PartNumber=1, Body=MARKER) for each in uploads]
    presigned = s3.generate_presigned_url("put_object", {"Bucket": bucket, "Key": "slow", **AES})

    with RawS3(node).http.connect() as slow:  # a write that is admitted before the change
        headers = {HEADER: "AES256", "Transfer-Encoding": "chunked", "Expect": "100-continue"}
        slow.send_request("PUT", target_of(presigned), headers)
        assert slow.read_head().status == 100
        encryption(node, "disable")
        slow.send(b"%x\r\n%b\r\n0\r\n\r\n" % (len(MARKER), MARKER))
        assert error_of(slow.read_answer("PUT")) == (501, "NotImplemented")
    refusals = ((bucket, AES, (501, "NotImplemented")), (strict, {}, (409, "InvalidBucketState")))
    for (name, asked, error), upload, part in zip(refusals, uploads, parts, strict=True):
        for body in (MARKER, MARKER * 300, MARKER * 30_000):
            with refused(*error):
                s3.put_object(Bucket=name, Key="new", Body=body, **asked)
            with refused(*error):
                s3.upload_part(**upload, PartNumber=1, Body=body)
        with refused(*error):
            s3.copy_object(Bucket=name, Key="new", CopySource=f"{bucket}/key", **asked)
        with refused(*error):
            complete(s3, upload, part)
    assert error_of(post(node, bucket, {HEADER: "AES256"})) == (501, "NotImplemented")
    assert b"default encryption" in rest.put(f"/{strict}/d/new", MARKER).body
    assert node.client("bob").put(f"/{strict}/new", MARKER).status == 403
    assert tus.create(rest, 10, path=f"/{strict}/new").status == 412
    assert files_with(MARKER, node.folder) == []
    with pytest.raises(ClientError, match=r"NotFoundError.*not in force"):
        s3.get_bucket_encryption(Bucket=strict)

    s3.delete_bucket_encryption(Bucket=strict)
    assert "ServerSideEncryption" not in complete(s3, uploads[1], parts[1])
    assert reported(s3, bucket, "key")
    encryption(node, "rewrite")
    assert not reported(s3, bucket, "key")
    assert not reported(s3, bucket, "key", **old)


def test_an_object_with_one_plaintext_copy_is_not_reported(start_s3, tmp_path, needs_moto):
    server = shared_server()
    backend = {
        "s3_bucket_name": server.bucket,
        "s3_key_prefix": f"{os.urandom(8).hex()}/",
        "s3_endpoint": server.endpoint,
        "s3_addressing": "path",
        "s3_access_key": server.access_key,
        "s3_secret_key": server.secret_key,
        "default_backend": "s3",
        "inline_max_size": 0,
    }
    node = start_s3({"backend": backend})
    enable(tmp_path / "saved.keys", node, options=["--except-disks"])
    s3 = s3_client(node)
    bucket = new_bucket(s3)
    assert s3.put_object(Bucket=bucket, Key="in-bucket", Body=b"x")["ServerSideEncryption"] == "AES256"
    with refused(501, "NotImplemented"):
        s3.put_object(Bucket=bucket, Key="asked", Body=b"x", **AES)
    node.write_config({"ha": {"replication_enabled": True, "replica_backend": "localfs"}})
    node.restart()
    s3.put_object(Bucket=bucket, Key="replicated", Body=b"x")
    # HEAD and GET disagree if the replica arrives between them, so they are compared only afterward.
    eventually(lambda: "ServerSideEncryption" not in s3.head_object(Bucket=bucket, Key="replicated"))
    assert not reported(s3, bucket, "replicated")


@pytest.mark.full
def test_the_aws_cli(daemon, s3, bucket, tmp_path):
    aws = "aws --endpoint-url $S3_ENDPOINT"
    rules = '{"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}'
    script = f"""
        {aws} s3api put-bucket-encryption --bucket {bucket} --server-side-encryption-configuration '{rules}'
        {aws} s3api get-bucket-encryption --bucket {bucket}
        {aws} s3 cp --sse AES256 photos/large s3://{bucket}/large
    """
    assert "AES256" in Shell(daemon, tmp_path).run(script, needs="aws")
    assert reported(s3, bucket, "large")


@pytest.mark.tools
def test_rclone(daemon, s3, bucket, tmp_path):
    options = "--s3-provider Other --s3-env-auth --s3-endpoint $S3_ENDPOINT --s3-server-side-encryption AES256"
    script = f"""
        rclone {options} --s3-upload-cutoff 5M copy photos :s3:{bucket}
        rclone {options} copyto :s3:{bucket}/large :s3:{bucket}/copy
    """
    Shell(daemon, tmp_path).run(script, needs="rclone")
    assert reported(s3, bucket, "large")
    assert reported(s3, bucket, "copy")


@pytest.mark.full
def test_mc(daemon, s3, bucket, mc):
    mc.alias("new", s3_endpoint(daemon), "alice", daemon.keys["alice"])
    (mc.directory / "large").write_bytes(os.urandom(17 << 20))
    mc("encrypt", "set", "sse-s3", f"new/{bucket}")
    assert "sse-s3" in mc("encrypt", "info", f"new/{bucket}")
    mc("cp", "--enc-s3", f"new/{bucket}", "large", f"new/{bucket}/large")
    assert reported(s3, bucket, "large")
    mc("encrypt", "clear", f"new/{bucket}")
    with refused(*NOT_SET):
        s3.get_bucket_encryption(Bucket=bucket)


def test_a_bucket_that_took_plaintext_refuses_it_once_it_has_the_default(start_s3, tmp_path):
    node, saved = start_s3(SETTINGS), tmp_path / "saved.keys"
    enable(saved, node)
    bucket = new_bucket(s3 := s3_client(node))
    encryption(node, "disable")
    s3.put_object(Bucket=bucket, Key="key", Body=MARKER)
    encryption(node, "enable", "--saved-copy", str(saved))
    set_default(s3, bucket)
    encryption(node, "disable")
    with refused(409, "InvalidBucketState"):
        s3.put_object(Bucket=bucket, Key="key", Body=MARKER)
