"""Requests that MinIO accepts, and its extensions that CallFS refuses by name."""

import hashlib
import subprocess
from contextlib import ExitStack
from datetime import UTC, datetime
from urllib.parse import quote

import botocore.auth
import pytest
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.acceptance.s3_api.conftest import DOMAIN
from tests.acceptance.s3_api.test_multipart import Upload
from tests.acceptance.s3_api.test_refusals import client_of
from tests.support.s3_api import RawS3, error_of, new_bucket, refused, s3_client, s3_endpoint, target_of
from tests.support.waiting import eventually

NOT_IMPLEMENTED, MISMATCH = (501, "NotImplemented"), (403, "SignatureDoesNotMatch")


def keys_in(s3, bucket, **options):
    return [each["Key"] for each in s3.list_objects_v2(Bucket=bucket, **options).get("Contents", [])]


def test_leading_slashes_are_dropped_from_keys(s3, raw, bucket):
    s3.put_object(Bucket=bucket, Key="/a", Body=b"content")
    s3.copy_object(Bucket=bucket, Key="//d/b", CopySource=f"/{bucket}//a")
    upload = Upload.begin(s3, bucket, "/c").add(b"part")
    assert [each["Key"] for each in s3.list_multipart_uploads(Bucket=bucket, Prefix="/c")["Uploads"]] == ["c"]
    upload.complete()
    assert keys_in(s3, bucket) == ["a", "c", "d/b"]
    assert keys_in(s3, bucket, Prefix="/") == []
    assert raw("GET", "//a", None, {"Host": f"{bucket}.{DOMAIN}"}).body == b"content"
    s3.delete_object(Bucket=bucket, Key="/a")
    done = s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "/c"}, {"Key": "/d/b"}]})
    assert done["Deleted"] == [{"Key": "/c"}, {"Key": "/d/b"}]
    assert keys_in(s3, bucket) == []


def test_a_key_of_slashes_does_not_name_the_bucket(raw, bucket):
    assert raw("DELETE", f"/{bucket}//").status == 204
    assert error_of(raw("GET", f"/{bucket}//")) == (404, "NoSuchKey")
    assert raw("HEAD", f"/{bucket}").status == 200


def test_a_leading_slash_leaves_neither_a_scope_nor_a_signature(daemon, alice, s3, raw, bucket):
    for key in ("in/a", "out"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"content")
    scoped = client_of(daemon, alice, path=f"/{bucket}/in")
    assert scoped.get_object(Bucket=bucket, Key="/in/a")["Body"].read() == b"content"
    with refused(403, "AccessDenied"):
        scoped.get_object(Bucket=bucket, Key="/out")
    with refused(403, "AccessDenied"):
        scoped.copy_object(Bucket=bucket, Key="in/b", CopySource=f"{bucket}//out")
    assert scoped.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "/out"}]})["Errors"]
    url = target_of(s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "out"}))
    assert error_of(raw.send("GET", url.replace("/out", "//out"))) == MISMATCH


@pytest.mark.parametrize("region", ["eu-west-1", "auto"])
def test_a_bucket_in_any_region(daemon, region):
    client = s3_client(daemon, region_name=region)
    name = new_bucket(client, CreateBucketConfiguration={"LocationConstraint": region})
    assert client.get_bucket_location(Bucket=name)["LocationConstraint"] is None
    assert client.head_bucket(Bucket=name)["BucketRegion"] == "us-east-1"
    client.put_object(Bucket=name, Key="a")


@pytest.mark.parametrize(("region", "status"), [("us-east-1", 200), ("eu-north-1", 400)])
def test_only_a_changed_region_is_enforced(start_s3, region, status):
    client = s3_client(start_s3({"s3": {"region": region}}))
    options = {"CreateBucketConfiguration": {"LocationConstraint": "eu-west-1"}}
    if status == 200:
        new_bucket(client, **options)
    else:
        with refused(400, "IllegalLocationConstraintException"):
            new_bucket(client, **options)


@pytest.mark.parametrize("name", ["Grüße à", "10.15\u202fAM", "👩\u200d💻\u3000a", "語" * 255], ids=range(4))
def test_any_name_in_content_disposition(s3, alice, raw, bucket, name):
    value = f"attachment; filename=\"{name}\"; filename*=UTF-8''{quote(name)}"
    s3.put_object(Bucket=bucket, Key="a", ContentDisposition=value)
    s3.copy_object(Bucket=bucket, Key="b", CopySource=f"{bucket}/a")
    s3.put_object(Bucket=bucket, Key="c")
    override = raw("GET", f"/{bucket}/c?response-content-disposition={quote(name)}")
    assert override["content-disposition"] == name
    for answer in (raw("GET", f"/{bucket}/b"), alice.get(f"/{bucket}/b"), alice.request("GET", f"/dav/{bucket}/b")):
        assert answer["content-disposition"] == value
    assert name.encode() in raw("GET", f"/{bucket}?list-type=2&metadata=true").body


@pytest.mark.parametrize("version", [1, 2, 3])
def test_a_name_on_every_http_version(tls_daemon, version):
    value, path = "inline; filename=Grüße…à", f"/{new_bucket(s3_client(tls_daemon))}/a"
    client = tls_daemon.client(version=version)
    assert client.put(path, headers={"Content-Disposition": value}).status == 201
    assert client.patch(path, headers={"Content-Language": "français"}).status == 200
    answer = client.get(path)
    client.close()
    encoding = "utf-8" if version == 1 else "latin-1"  # how the test client has decoded the bytes
    assert answer["content-disposition"].encode(encoding) == value.encode()
    assert answer["content-language"].encode(encoding) == "français".encode()


@pytest.mark.parametrize("text", ["a%0D%0Ab: c", "a%00", "a%7F", "a%C2%85", "a%EF%BF%BF"])
def test_control_characters_in_headers_are_refused(raw, bucket, text):
    text = text.replace(": ", "%3A%20")
    assert error_of(raw("PUT", f"/{bucket}/a?Content-Disposition={text}", b"")) == (400, "InvalidArgument")
    raw("PUT", f"/{bucket}/a", b"")
    assert error_of(raw("GET", f"/{bucket}/a?response-content-disposition={text}")) == (400, "InvalidArgument")


@pytest.mark.parametrize("storage_class", ["REDUCED_REDUNDANCY", ""])
def test_storage_classes(s3, raw, bucket, storage_class):
    assert raw("PUT", f"/{bucket}/a", b"", {"x-amz-storage-class": storage_class}).status == 200
    assert raw("POST", f"/{bucket}/a?uploads", b"", {"x-amz-storage-class": storage_class}).status == 200
    assert s3.list_objects_v2(Bucket=bucket)["Contents"][0]["StorageClass"] == "STANDARD"


def test_empty_options_are_absent_unless_they_are_safeguards(raw, bucket):
    names = ("acl", "grant-read", "metadata-directive", "checksum-algorithm", "website-redirect-location")
    empty = {f"x-amz-{name}": "" for name in names} | {"x-amz-server-side-encryption-bucket-key-enabled": "false"}
    assert raw("PUT", f"/{bucket}/a", b"content", empty).status == 200
    assert raw("PUT", f"/{bucket}/b", b"", empty | {"x-amz-copy-source": f"{bucket}/a?versionId="}).status == 200
    assert raw("GET", f"/{bucket}/b?versionId=&partNumber=").body == b"content"
    assert b"<Key>b</Key>" in raw("GET", f"/{bucket}?list-type=2&max-keys=&encoding-type=&fetch-owner=").body
    assert raw("DELETE", f"/{bucket}/a?versionId=").status == 400
    for name, status in (("If-Match", 412), ("x-amz-checksum-crc32", 400), ("x-amz-server-side-encryption", 501)):
        assert raw("PUT", f"/{bucket}/a", b"other", {name: ""}).status == status


def test_a_lifecycle_rule_without_a_filter_applies_to_all_objects(s3, bucket):
    rule = {"ID": "all", "Status": "Enabled", "Expiration": {"Days": 1000}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == [rule | {"Filter": {}}]
    assert 'rule-id="all"' in s3.put_object(Bucket=bucket, Key="a")["Expiration"]


@pytest.mark.parametrize(
    ("method", "target", "headers", "words"),
    [
        ("PUT", "/{}/a.tar", {"x-amz-meta-snowball-auto-extract": "true"}, b"snowball"),
        ("DELETE", "/{}/prefix", {"x-minio-force-delete": "true"}, b"forced deletion"),
        ("GET", "/minio/admin/v3/info", {}, b"admin API"),
        ("PUT", "/minio/admin/v3/add-user?accessKey=a", {}, b"admin API"),
    ],
)
def test_extensions_are_refused_by_name(s3, raw, bucket, method, target, headers, words):
    answer = raw(method, target.format(bucket), b"", headers)
    assert (error_of(answer), words in answer.body) == (NOT_IMPLEMENTED, True)
    assert keys_in(s3, bucket) == []


def test_conditional_deletes_of_versions_and_markers(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    where, wrong_time = {"Bucket": bucket, "Key": "a"}, datetime(2020, 1, 1, tzinfo=UTC)
    version = s3.put_object(**where, Body=b"abc")["VersionId"]
    modified = s3.head_object(**where)["LastModified"]

    def check_refusals(**target):
        for condition in ({"IfMatchSize": 4}, {"IfMatchLastModifiedTime": wrong_time}):
            with refused(412, "PreconditionFailed"):
                s3.delete_object(**where, **target, **condition)

    check_refusals()
    marker = s3.delete_object(**where, IfMatchSize=3, IfMatchLastModifiedTime=modified)["VersionId"]
    check_refusals(VersionId=marker)
    check_refusals(VersionId=version)
    s3.delete_object(**where, VersionId=version, IfMatchSize=3, IfMatchLastModifiedTime=modified)
    (listed,) = s3.list_object_versions(Bucket=bucket)["DeleteMarkers"]
    s3.delete_object(**where, VersionId=marker, IfMatchLastModifiedTime=listed["LastModified"])
    assert s3.list_object_versions(Bucket=bucket).keys().isdisjoint({"Versions", "DeleteMarkers"})


def signed_like_curl(daemon, method, target, body):
    request = AWSRequest(method, s3_endpoint(daemon) + target, data=body)
    botocore.auth.SigV4Auth(Credentials("alice", daemon.keys["alice"]), "s3", "us-east-1").add_auth(request)
    assert "x-amz-content-sha256" not in request.headers
    return dict(request.headers)


def test_a_signature_without_the_payload_header_covers_the_body(daemon, raw, bucket):
    target, content = f"/{bucket}/a", bytes(1 << 20)
    headers = signed_like_curl(daemon, "PUT", target, content)
    assert error_of(raw.send("PUT", target, b"other", headers)) == MISMATCH
    assert error_of(raw.send("PUT", target, b"", headers)) == MISMATCH
    uncovered = raw.send("PUT", target, b"other", signed_like_curl(daemon, "PUT", target, b""))
    assert (error_of(uncovered), b"UNSIGNED-PAYLOAD" in uncovered.body) == ((400, "InvalidRequest"), True)
    too_long = signed_like_curl(daemon, "PUT", target, content + b"a")
    assert error_of(raw.send("PUT", target, iter([content, b"a"]), too_long)) == (400, "InvalidRequest")
    assert raw("HEAD", target).status == 404
    assert raw.send("PUT", target, content, headers)["etag"] == f'"{hashlib.md5(content).hexdigest()}"'
    assert raw.send("GET", target, None, signed_like_curl(daemon, "GET", target, b"")).body == content


def test_few_unverified_bodies_are_buffered(start_s3):
    settings = {"server": {"trusted_proxies": ["127.0.0.1"]}, "limits": {"queue_timeout": 1}}
    raw = RawS3(daemon := start_s3(settings))
    raw("PUT", "/bucket")
    headers = signed_like_curl(daemon, "PUT", "/bucket/a", b"ab")
    with ExitStack() as stack:
        for wire in (stack.enter_context(raw.http.connect()) for _ in range(24)):
            wire.send_request("PUT", "/bucket/a", headers | {"Content-Length": "2", "Expect": "100-continue"})
            assert wire.read_head().status == 100
        assert error_of(raw.send("PUT", "/bucket/a", b"ab", headers)) == (503, "SlowDown")
        assert raw.send("PUT", "/bucket/a", b"ab", headers | {"X-Forwarded-For": "192.0.2.2"}).status == 200
        assert raw.send("GET", "/bucket", None, signed_like_curl(daemon, "GET", "/bucket", b"")).status == 200
    eventually(lambda: raw.send("PUT", "/bucket/a", b"ab", headers).status == 200, what="the end of the uploads")


def test_a_space_of_unicode_does_not_disable_a_signed_condition(raw, bucket):
    raw("PUT", f"/{bucket}/a", b"first")
    headers = raw.sign("PUT", f"/{bucket}/a", b"", {"If-None-Match": "*"}) | {"If-None-Match": "*\xc2\xa0"}
    assert error_of(raw.send("PUT", f"/{bucket}/a", b"", headers)) == MISMATCH


@pytest.mark.tools
def test_curl(daemon, bucket):
    def curl(target, *options):
        signing = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"alice:{daemon.keys['alice']}"]
        command = ["curl", "-sS", "--fail-with-body", "--noproxy", "*", *signing, *options]
        return subprocess.check_output([*command, f"{s3_endpoint(daemon)}/{bucket}{target}"], timeout=30)

    curl("/d/a", "-X", "PUT", "--data-binary", "content")
    curl("/d/b", "--upload-file", __file__, "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD")
    assert curl("/d/a") == b"content"
    assert b"<Key>d/b</Key>" in curl("?prefix=d/&list-type=2")
