"""Writing, reading, copying and deleting objects."""

import base64
import hashlib
import os
import zlib
from datetime import UTC, datetime, timedelta

import anycrc
import pytest

from tests.acceptance.test_permission_levels import call
from tests.support.s3_api import error_of, new_bucket, refused, s3_client

LARGE = os.urandom(700_000)
SIZES = pytest.mark.parametrize("data", [b"small", LARGE], ids=["small", "large"])


def b64(data):
    return base64.b64encode(data).decode()


def read(s3, bucket, key, **options):
    return s3.get_object(Bucket=bucket, Key=key, **options)["Body"].read()


def keys_in(s3, bucket):
    return [each["Key"] for each in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def tags_of(s3, bucket, key):
    return {tag["Key"]: tag["Value"] for tag in s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"]}


@pytest.mark.parametrize("data", [b"", b"small", LARGE], ids=["empty", "small", "large"])
def test_an_object_is_a_file(s3, alice, bucket, data):
    headers = {"ContentType": "text/plain", "CacheControl": "max-age=5", "ContentLanguage": "de"}
    put = s3.put_object(
        Bucket=bucket, Key="a b/ü+%.txt", Body=data, Metadata={"k": "v", "e": ""}, Tagging="t=1+2", **headers
    )
    assert put["ETag"] == f'"{hashlib.md5(data).hexdigest()}"'
    got = s3.get_object(Bucket=bucket, Key="a b/ü+%.txt")
    assert (got["Body"].read(), got["ETag"], got["TagCount"]) == (data, put["ETag"], 1)
    assert got.items() >= (headers | {"Metadata": {"k": "v", "e": ""}}).items()
    rest = alice.get(f"/{bucket}/a b/ü+%.txt")
    assert (rest.body, rest["X-CallFS-Meta-k"], rest["X-CallFS-Tags"]) == (data, "v", "t=1%202")


def test_a_file_is_an_object(s3, alice, bucket):
    s3.put_object(Bucket=bucket, Key="file", Body=b"old", ChecksumAlgorithm="SHA1")
    alice.stored(f"/{bucket}/file", b"new")
    got = s3.get_object(Bucket=bucket, Key="file", ChecksumMode="ENABLED")
    assert got["Body"].read() == b"new"
    assert got["ETag"].endswith('-1"')
    assert "ChecksumSHA1" not in got
    s3.put_object(Bucket=bucket, Key="file", Body=b"newer", IfMatch=got["ETag"])


def test_unusual_headers_are_kept(raw, bucket):
    given = {"Content-Type": "plain", "Expires": "never", "Content-Encoding": "gzip,aws-chunked"}
    assert raw("PUT", f"/{bucket}/key?x-amz-meta-city=K%C3%B6ln", b"x", given).status == 200
    got = raw("GET", f"/{bucket}/key")
    assert [got[name] for name in given] == ["plain", "never", "gzip"]
    assert got["x-amz-meta-city"] == f"=?UTF-8?B?{b64('Köln'.encode())}?="
    assert "sandbox" in got["Content-Security-Policy"]


@pytest.mark.parametrize("key", ["a//b", "/", "a/./b", "a%5Cb", "a%00b", "x" * 256, "a//"])
def test_keys_that_are_not_paths(s3, raw, bucket, key):
    assert error_of(raw("PUT", f"/{bucket}/{key}", b"")) == (400, "InvalidArgument")
    assert error_of(raw("GET", f"/{bucket}/{key}")) == (404, "NoSuchKey")
    assert raw("DELETE", f"/{bucket}/{key}").status == 204
    assert keys_in(s3, bucket) == []


@pytest.mark.parametrize("key", ["%2E%2E/other/x", "a/..", "a/..%2Fb"])
def test_a_parent_segment_is_refused(raw, bucket, key):
    for method in ("PUT", "GET", "DELETE"):
        assert error_of(raw(method, f"/{bucket}/{key}", b"")) == (400, "InvalidArgument")
    assert error_of(raw("GET", f"/{bucket}?prefix=a%2F..%2F")) == (400, "InvalidArgument")


def test_a_copy_source_cannot_leave_its_bucket(s3, raw, bucket):
    other = new_bucket(s3)
    s3.put_object(Bucket=other, Key="key", Body=b"x")
    answer = raw("PUT", f"/{bucket}/copy", b"", {"x-amz-copy-source": f"{bucket}/../{other}/key"})
    assert error_of(answer) == (400, "InvalidArgument")


def test_a_copy_has_the_readers_of_its_bucket_unless_it_is_private(s3, alice, bob, bucket):
    other = new_bucket(s3)
    call(alice, "PATCH", f"/v1/grants/{bucket}", grants={"user:bob": "read"})
    for key in ("plain", "private"):
        s3.put_object(Bucket=other, Key=key, Body=b"x")
    call(alice, "PATCH", f"/v1/files/{other}/private", mode="0600")
    for key, status in (("plain", 200), ("private", 403)):
        s3.copy_object(Bucket=bucket, Key=key, CopySource=f"{other}/{key}")
        assert bob.get(f"/{bucket}/{key}").status == status
        target = {"Bucket": bucket, "Key": f"{key}-in-parts"}
        target["UploadId"] = s3.create_multipart_upload(**target)["UploadId"]
        etag = s3.upload_part_copy(**target, PartNumber=1, CopySource=f"{other}/{key}")["CopyPartResult"]["ETag"]
        s3.complete_multipart_upload(**target, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
        assert bob.get(f"/{bucket}/{key}-in-parts").status == status


def test_a_copy_that_leaves_a_private_directory_is_private(s3, alice, bob, bucket):
    call(alice, "PATCH", f"/v1/grants/{bucket}", grants={"user:bob": "read"})
    for key in ("drafts/f", "existing"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    call(alice, "PATCH", f"/v1/files/{bucket}/drafts", mode="0700")
    source = f"{bucket}/drafts/f"
    for key in ("new/f", "drafts/g", "existing"):
        s3.copy_object(Bucket=bucket, Key=key, CopySource=source)
    s3.copy_object(Bucket=bucket, Key="version", CopySource=f"{source}?versionId=null")
    target = {"Bucket": bucket, "Key": "parts"}
    target["UploadId"] = s3.create_multipart_upload(**target)["UploadId"]
    etag = s3.upload_part_copy(**target, PartNumber=1, CopySource=source)["CopyPartResult"]["ETag"]
    s3.complete_multipart_upload(**target, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    call(alice, "PATCH", f"/v1/files/{bucket}/drafts", mode="0755")
    expected = {"new/f": 403, "version": 403, "parts": 403, "drafts/g": 200, "existing": 200}
    assert {key: bob.get(f"/{bucket}/{key}").status for key in expected} == expected


def test_a_key_and_its_prefix_cannot_coexist(s3, bucket):
    s3.put_object(Bucket=bucket, Key="d/file")
    with refused(409, "ExistingObjectIsDirectory"):
        s3.put_object(Bucket=bucket, Key="d")
    for key in ("d/file/below", "d/file/"):
        with refused(409, "ObjectParentIsFile"):
            s3.put_object(Bucket=bucket, Key=key)
    for key in ("d", "d/", "d/file/", "d/file/below"):
        with refused(404, "NoSuchKey"):
            s3.get_object(Bucket=bucket, Key=key)
        s3.delete_object(Bucket=bucket, Key=key)
    assert keys_in(s3, bucket) == ["d/file"]


@SIZES
def test_a_write_never_creates_a_bucket(s3, alice, data):
    for key, body in (("key", data), ("directory/", b"")):
        with refused(404, "NoSuchBucket"):
            s3.put_object(Bucket="never-created", Key=key, Body=body)
    assert not alice.exists("/never-created")


@pytest.mark.parametrize(
    ("target", "headers", "error"),
    [
        ("k" * 200 + "/k" * 500, {}, (400, "KeyTooLongError")),
        ("key", {"x-amz-meta-a": "v" * 2048}, (400, "MetadataTooLarge")),
        ("key", {"x-amz-tagging": "a=1&a=2"}, (400, "InvalidTag")),
        ("key", {"x-amz-tagging": "a=%FF"}, (400, "InvalidArgument")),
        ("key", {"x-amz-storage-class": "GLACIER"}, (400, "InvalidStorageClass")),
        ("key", {"x-amz-acl": "public-read"}, (400, "AccessControlListNotSupported")),
        ("key", {"x-amz-grant-read": "id=bob"}, (400, "AccessControlListNotSupported")),
        ("key", {"x-amz-server-side-encryption": "AES256"}, (501, "NotImplemented")),
        ("key", {"x-amz-checksum-xxhash64": "AAAAAAAAAAA="}, (501, "NotImplemented")),
        ("key", {"x-amz-checksum-crc32": "!"}, (400, "InvalidRequest")),
        ("key", {"x-amz-sdk-checksum-algorithm": "CRC32"}, (400, "InvalidRequest")),
        ("key", {"Content-MD5": "YQ=="}, (400, "InvalidDigest")),
        ("key", {"x-amz-expected-bucket-owner": "bob"}, (403, "AccessDenied")),
        ("key", {"If-Unmodified-Since": "Sat, 26 Dec 2026 00:00:00 GMT"}, (501, "NotImplemented")),
        ("key?partNumber=1", {}, (400, "InvalidArgument")),
        ("key?unknown", {}, (501, "NotImplemented")),
        ("directory/", {}, (400, "InvalidRequest")),
    ],
    ids=lambda value: str(value)[:40],
)
def test_refused_writes(s3, raw, bucket, target, headers, error):
    assert error_of(raw("PUT", f"/{bucket}/{target}", b"data", headers)) == error
    assert keys_in(s3, bucket) == []


def checksum(algorithm, data):
    if algorithm == "crc32":
        return b64(zlib.crc32(data).to_bytes(4))
    if algorithm.startswith("crc"):
        model, size = {"crc32c": ("CRC32C", 4), "crc64nvme": ("CRC64-NVME", 8)}[algorithm]
        return b64(anycrc.Model(model).calc(data).to_bytes(size))
    return b64(hashlib.new(algorithm, data).digest())


@SIZES
@pytest.mark.parametrize("algorithm", ["crc32", "crc32c", "crc64nvme", "md5", "sha1", "sha256", "sha512"])
def test_checksums(raw, bucket, algorithm, data):
    target, name, value = f"/{bucket}/key", f"x-amz-checksum-{algorithm}", checksum(algorithm, data)
    assert error_of(raw("PUT", target, data, {name: checksum(algorithm, b"other")})) == (400, "BadDigest")
    assert raw("GET", target).status == 404
    assert raw("PUT", target, data, {name: value})[name] == value
    enabled = {"x-amz-checksum-mode": "ENABLED"}
    assert raw("HEAD", target, None, enabled)[name] == value
    assert raw("HEAD", target).get(name) is None
    assert raw("GET", target, None, enabled | {"Range": "bytes=1-2"}).get(name) is None


@SIZES
@pytest.mark.parametrize(
    ("headers", "code"),
    [
        ({"Content-MD5": checksum("md5", b"other")}, "BadDigest"),
        ({"x-amz-content-sha256": hashlib.sha256(b"other").hexdigest()}, "XAmzContentSHA256Mismatch"),
    ],
    ids=["md5", "sha256"],
)
def test_a_damaged_body_changes_nothing(s3, raw, bucket, data, headers, code):
    s3.put_object(Bucket=bucket, Key="key", Body=b"old")
    assert error_of(raw("PUT", f"/{bucket}/key", data, headers)) == (400, code)
    document = b"<Delete><Object><Key>key</Key></Object></Delete>"
    assert error_of(raw("POST", f"/{bucket}?delete", document, headers)) == (400, code)
    assert read(s3, bucket, "key") == b"old"


@SIZES
def test_ranges(s3, raw, bucket, data):
    s3.put_object(Bucket=bucket, Key="key", Body=data)
    for header, expected in (("1-3", data[1:4]), ("-2", data[-2:]), ("2-", data[2:]), ("0-0,2-2", data)):
        assert read(s3, bucket, "key", Range=f"bytes={header}") == expected
    assert s3.head_object(Bucket=bucket, Key="key", Range="bytes=1-3")["ContentLength"] == 3
    assert read(s3, bucket, "key", PartNumber=1) == data
    with refused(416, "InvalidRange"):
        read(s3, bucket, "key", Range=f"bytes={len(data)}-")
    with refused(416, "InvalidPartNumber"):
        read(s3, bucket, "key", PartNumber=2)
    s3.put_object(Bucket=bucket, Key="empty")
    assert [raw("GET", f"/{bucket}/empty", None, {"Range": f"bytes={each}"}).status for each in ("0-", "-1")] == [
        416,
        200,
    ]


def test_conditional_reads(s3, bucket):
    etag = s3.put_object(Bucket=bucket, Key="key", Body=b"x")["ETag"]
    modified = s3.head_object(Bucket=bucket, Key="key")["LastModified"]
    assert s3.list_objects_v2(Bucket=bucket)["Contents"][0]["LastModified"] == modified
    earlier = modified - timedelta(seconds=5)
    for met in ({"IfMatch": etag.strip('"'), "IfUnmodifiedSince": earlier}, {"IfModifiedSince": earlier}):
        assert read(s3, bucket, "key", **met) == b"x"
    for current in ({"IfNoneMatch": etag}, {"IfModifiedSince": modified}):
        with refused(304, "304"):
            read(s3, bucket, "key", **current)
    for unmet in ({"IfMatch": '"other"'}, {"IfUnmodifiedSince": earlier}):
        with refused(412, "PreconditionFailed"):
            read(s3, bucket, "key", **unmet)


@SIZES
def test_conditional_writes(s3, bucket, data):
    with refused(404, "NoSuchKey"):
        s3.put_object(Bucket=bucket, Key="key", Body=data, IfMatch="*")
    etag = s3.put_object(Bucket=bucket, Key="key", Body=b"first", IfNoneMatch="*")["ETag"]
    for unmet in ({"IfNoneMatch": "*"}, {"IfMatch": "other"}):
        with refused(412, "PreconditionFailed"):
            s3.put_object(Bucket=bucket, Key="key", Body=data, **unmet)
    s3.put_object(Bucket=bucket, Key="key", Body=data, IfMatch=etag.strip('"'))
    assert read(s3, bucket, "key") == data


def test_conditional_deletes(s3, bucket):
    etag = s3.put_object(Bucket=bucket, Key="key", Body=b"abc")["ETag"]
    unmet = [
        {"IfMatch": "other"},
        {"IfMatchSize": 4},
        {"IfMatchLastModifiedTime": datetime(2020, 1, 1, tzinfo=UTC)},
    ]
    for conditions in unmet:
        with refused(412, "PreconditionFailed"):
            s3.delete_object(Bucket=bucket, Key="key", **conditions)
    modified = s3.head_object(Bucket=bucket, Key="key")["LastModified"]
    s3.delete_object(Bucket=bucket, Key="key", IfMatch=etag, IfMatchSize=3, IfMatchLastModifiedTime=modified)
    assert keys_in(s3, bucket) == []
    for conditions in unmet:
        s3.delete_object(Bucket=bucket, Key="key", **conditions)


def test_response_overrides(s3, raw, bucket):
    s3.put_object(Bucket=bucket, Key="key")
    got = s3.get_object(Bucket=bucket, Key="key", ResponseContentType="a/b", ResponseContentDisposition="inline")
    assert (got["ContentType"], got["ContentDisposition"]) == ("a/b", "inline")
    assert error_of(raw("GET", f"/{bucket}/key?response-expires=a%0D%0Ab")) == (400, "InvalidArgument")
    assert raw("GET", f"/{bucket}/key?cache-buster=1").status == 200
    assert error_of(raw("GET", f"/{bucket}/key?torrent")) == (501, "NotImplemented")


def test_object_attributes(s3, bucket):
    put = s3.put_object(Bucket=bucket, Key="key", Body=b"abc", ChecksumAlgorithm="SHA256")
    names = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"]
    got = s3.get_object_attributes(Bucket=bucket, Key="key", ObjectAttributes=names)
    checksums = {"ChecksumSHA256": put["ChecksumSHA256"], "ChecksumType": "FULL_OBJECT"}
    assert [got.get(name) for name in names] == [put["ETag"].strip('"'), checksums, None, "STANDARD", 3]


def test_tags_are_replaced_as_a_whole(s3, bucket):
    for key in ("file", "directory/"):
        etag = s3.put_object(Bucket=bucket, Key=key, Tagging="a=1&b=", Metadata={"k": "v"})["ETag"]
        assert tags_of(s3, bucket, key) == {"a": "1", "b": ""}
        s3.put_object_tagging(Bucket=bucket, Key=key, Tagging={"TagSet": [{"Key": "c", "Value": "<&>"}]})
        assert tags_of(s3, bucket, key) == {"c": "<&>"}
        with refused(400, "InvalidTag"):
            many = [{"Key": str(number), "Value": ""} for number in range(11)]
            s3.put_object_tagging(Bucket=bucket, Key=key, Tagging={"TagSet": many})
        s3.delete_object_tagging(Bucket=bucket, Key=key)
        head = s3.head_object(Bucket=bucket, Key=key)
        assert (tags_of(s3, bucket, key), head["Metadata"], head["ETag"]) == ({}, {"k": "v"}, etag)


class TestCopy:
    @SIZES
    def test_directives(self, s3, bucket, data):
        source, other = {"Bucket": bucket, "Key": "a ü?"}, new_bucket(s3)
        put = s3.put_object(**source, Body=data, ContentType="a/b", Metadata={"k": "v"}, Tagging="t=1")
        given = {"Bucket": other, "CopySource": source, "Metadata": {"n": "w"}, "Tagging": "u=2"}
        result = s3.copy_object(**given, Key="same")["CopyObjectResult"]
        assert (result["ETag"], result["ChecksumCRC32"]) == (put["ETag"], put["ChecksumCRC32"])
        s3.copy_object(**given, Key="new", MetadataDirective="REPLACE", TaggingDirective="REPLACE")
        for key, expected in {
            "same": ("a/b", {"k": "v"}, {"t": "1"}),
            "new": ("application/octet-stream", {"n": "w"}, {"u": "2"}),
        }.items():
            got = s3.get_object(Bucket=other, Key=key)
            assert got["Body"].read() == data
            assert (got["ContentType"], got["Metadata"], tags_of(s3, other, key)) == expected

    def test_onto_itself(self, s3, alice, bucket):
        name = {"Bucket": bucket, "Key": "key"}
        s3.put_object(**name, Body=b"x", Metadata={"old": "1"}, CacheControl="no-store", Tagging="t=1")
        content_id = alice.head(f"/{bucket}/key")["ETag"]
        with refused(400, "InvalidRequest"):
            s3.copy_object(**name, CopySource=name)
        s3.copy_object(**name, CopySource=name, MetadataDirective="REPLACE", Metadata={"new": "2"})
        head = s3.head_object(**name)
        assert (head["Metadata"], head.get("CacheControl")) == ({"new": "2"}, None)
        assert (tags_of(s3, **{"bucket": bucket, "key": "key"}), alice.head(f"/{bucket}/key")["ETag"]) == (
            {"t": "1"},
            content_id,
        )

    def test_conditions(self, s3, bucket):
        etag = s3.put_object(Bucket=bucket, Key="key", Body=b"x")["ETag"]
        copy = {"Bucket": bucket, "Key": "copy", "CopySource": f"{bucket}/key"}
        s3.copy_object(**copy, CopySourceIfMatch=etag, IfNoneMatch="*")
        for unmet in ({"CopySourceIfMatch": "other"}, {"CopySourceIfNoneMatch": etag}, {"IfNoneMatch": "*"}):
            with refused(412, "PreconditionFailed"):
                s3.copy_object(**copy, **unmet)

    def test_the_destination_decides_who_can_read(self, s3, s3_bob, alice, bucket):
        shared = new_bucket(s3)
        call(alice, "PATCH", f"/v1/grants/{shared}", grants={"user:bob": "read"})
        s3.put_object(Bucket=bucket, Key="key", Body=b"x")
        s3.copy_object(Bucket=shared, Key="key", CopySource=f"{bucket}/key")
        assert read(s3_bob, shared, "key") == b"x"


class TestDirectories:
    def test_markers(self, s3, alice, bucket):
        s3.put_object(Bucket=bucket, Key="d/", Metadata={"mode": "493"})
        s3.put_object(Bucket=bucket, Key="d/file")
        assert s3.head_object(Bucket=bucket, Key="d/")["Metadata"] == {"mode": "493"}
        assert keys_in(s3, bucket) == ["d/", "d/file"]
        with refused(412, "PreconditionFailed"):
            s3.put_object(Bucket=bucket, Key="d/", IfNoneMatch="*")
        s3.delete_object(Bucket=bucket, Key="d/")
        assert keys_in(s3, bucket) == ["d/file"]
        s3.put_object(Bucket=bucket, Key="d/", IfNoneMatch="*")
        s3.delete_object(Bucket=bucket, Key="d/file")
        assert keys_in(s3, bucket) == ["d/"]
        s3.delete_object(Bucket=bucket, Key="d/")
        assert not alice.exists(f"/{bucket}/d")

    def test_a_delete_prunes_implicit_parents(self, s3, alice, bucket):
        alice.stored(f"/{bucket}/a/b/c/file")
        s3.put_object(Bucket=bucket, Key="a/other")
        s3.delete_object(Bucket=bucket, Key="a/b/c/file")
        assert [alice.exists(f"/{bucket}/{each}") for each in ("a", "a/b")] == [True, False]
        s3.delete_object(Bucket=bucket, Key="a/other")
        s3.delete_bucket(Bucket=bucket)

    @pytest.mark.parametrize(
        "use",
        [
            lambda alice, path: alice.post(path + "/"),
            lambda alice, path: alice.patch(path, mode="0700"),
            lambda alice, path: call(alice, "PATCH", f"/v1/grants{path}", grants={"user:bob": "read"}),
            lambda alice, path: call(alice, "PATCH", f"/v1/policy{path}", history={"keep": 60}),
            lambda alice, path: call(
                alice, "POST", "/v1/links/generate", path=path, expiry_seconds=60, kind="download"
            ),
        ],
        ids=["created", "closed", "grant", "policy", "link"],
    )
    def test_a_directory_that_is_in_use_stays(self, s3, alice, bucket, use):
        s3.put_object(Bucket=bucket, Key="d/file")
        use(alice, f"/{bucket}/d")
        s3.delete_object(Bucket=bucket, Key="d/file")
        assert keys_in(s3, bucket) == ["d/"]


class TestDeleteObjects:
    def test_results(self, s3, bucket):
        names = ["d/", *(f"d/{number % 3}/<{number}> &" for number in range(40))]
        for name in [*names, "kept"]:
            s3.put_object(Bucket=bucket, Key=name)
        objects = [{"Key": name} for name in [*names, "missing", "a//b"]]
        result = s3.delete_objects(Bucket=bucket, Delete={"Objects": [*objects, {"Key": "kept", "ETag": "other"}]})
        assert result["Deleted"] == objects
        assert [(each["Key"], each["Code"]) for each in result["Errors"]] == [("kept", "PreconditionFailed")]
        assert keys_in(s3, bucket) == ["kept"]
        assert "Deleted" not in s3.delete_objects(Bucket=bucket, Delete={"Objects": objects, "Quiet": True})

    @pytest.mark.parametrize(
        "document",
        [
            b"",
            b"<Delete/>",
            b"<Other><Object><Key>key</Key></Object></Other>",
            b"<Delete><Object><Key>key</Key><Unknown/></Object></Delete>",
            b'<!DOCTYPE Delete [<!ENTITY k "key">]><Delete><Object><Key>&k;</Key></Object></Delete>',
            b"<Delete>" + b"<Object><Key>key</Key></Object>" * 1001 + b"</Delete>",
        ],
        ids=range(6),
    )
    def test_malformed(self, s3, raw, bucket, document):
        s3.put_object(Bucket=bucket, Key="key")
        assert error_of(raw("POST", f"/{bucket}?delete", document)) == (400, "MalformedXML")
        assert keys_in(s3, bucket) == ["key"]

    def test_deleted_objects_are_in_the_trash(self, s3, alice, bucket):
        call(alice, "PATCH", f"/v1/policy/{bucket}", history={"keep": 3600})
        s3.put_object(Bucket=bucket, Key="d/key", Body=b"x")
        s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "d/key"}]})
        call(alice, "POST", f"/v1/history/{bucket}/d/key")
        assert read(s3, bucket, "d/key") == b"x"


def test_quotas_apply(s3, carol, bucket):
    call(carol, "PATCH", f"/v1/policy/{bucket}", quota={"bytes": 100})
    with refused(403, "QuotaExceeded"):
        s3.put_object(Bucket=bucket, Key="key", Body=bytes(101))


def test_protected_history_refuses_a_write(start_s3):
    daemon = start_s3({"metadata_store": {"initial_keep": "7d"}, "limits": {"protect_history_for": "1d"}})
    call(daemon.client("carol"), "PATCH", "/v1/users/alice", quota={"bytes": 100})
    s3 = s3_client(daemon)
    s3.create_bucket(Bucket="bucket")
    for _ in range(2):
        s3.put_object(Bucket="bucket", Key="key", Body=bytes(100))
        s3.delete_object(Bucket="bucket", Key="key")
    upload = s3.create_multipart_upload(Bucket="bucket", Key="key")["UploadId"]
    with refused(403, "QuotaExceeded"):
        s3.put_object(Bucket="bucket", Key="key", Body=b"x")
    with refused(403, "QuotaExceeded"):
        s3.upload_part(Bucket="bucket", Key="key", UploadId=upload, PartNumber=1, Body=b"x")
