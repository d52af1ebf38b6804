"""Multipart uploads through boto3. Permissions and quotas are checked in the contract of the stores."""

import base64
import hashlib
import json
import random
import sys
import zlib
from contextlib import ExitStack, closing
from dataclasses import dataclass, field, replace
from http.client import HTTPConnection
from typing import Any
from xml.etree import ElementTree

import pytest
from botocore.exceptions import BotoCoreError, ClientError, ReadTimeoutError

from callfs.fs.buckets import multipart
from tests.support.cluster import Cluster, at_once, metadata_server
from tests.support.daemon import callfs
from tests.support.http import Client
from tests.support.limited_daemon import limited
from tests.support.s3_api import RawS3, error_of, new_bucket, refused, s3_address, s3_client, s3_settings
from tests.support.waiting import eventually
from tests.tiers import sized

MIB = 1 << 20
FIRST, LAST = random.Random(1).randbytes(5 * MIB), b"the last part"


@dataclass
class Upload:
    s3: Any
    target: dict
    parts: list = field(default_factory=list)

    @classmethod
    def begin(cls, s3, bucket, key="key", **options):
        created = s3.create_multipart_upload(Bucket=bucket, Key=key, **options)
        return cls(s3, {"Bucket": bucket, "Key": key, "UploadId": created["UploadId"]})

    def add(self, *contents, through=None, **options):
        for data in contents:
            number = len(self.parts) + 1
            sent = (through or self.s3).upload_part(**self.target, PartNumber=number, Body=data, **options)
            kept = {name: value for name, value in sent.items() if name == "ETag" or name.startswith("Checksum")}
            self.parts.append({"PartNumber": number, **kept})
        return self

    def complete(self, parts=None, **options):
        listed = {"Parts": self.parts if parts is None else parts}
        return self.s3.complete_multipart_upload(**self.target, MultipartUpload=listed, **options)

    def read(self, **options):
        return self.s3.get_object(Bucket=self.target["Bucket"], Key=self.target["Key"], **options)


def encoded(digest):
    return base64.b64encode(digest).decode()


def test_the_checksums_of_parts_are_kept(s3, alice, bucket):
    upload = Upload.begin(s3, bucket, ChecksumAlgorithm="SHA256").add(FIRST, LAST, ChecksumAlgorithm="SHA256")
    with refused(400, "InvalidRequest"):
        upload.complete(ChecksumSHA256="malformed")
    upload.complete()
    sums, where = (
        [encoded(hashlib.sha256(each).digest()) for each in (FIRST, LAST)],
        {"Bucket": bucket, "Key": "key"},
    )
    found = s3.get_object_attributes(**where, ObjectAttributes=["Checksum", "ObjectParts"])
    assert found["Checksum"]["ChecksumType"] == "COMPOSITE"
    assert [part["ChecksumSHA256"] for part in found["ObjectParts"]["Parts"]] == sums
    second = upload.read(PartNumber=2, ChecksumMode="ENABLED")
    assert (second["ChecksumSHA256"], second["Body"].read()) == (sums[1], LAST)
    Upload.begin(s3, bucket).add(FIRST, b"other").complete()
    assert "ChecksumSHA256" not in upload.read(PartNumber=2, ChecksumMode="ENABLED")


def test_an_upload(s3, alice, bucket):
    upload = Upload.begin(s3, bucket, "a b/c", ContentType="video/mp4", Metadata={"camera": "x"}, Tagging="a=b")
    upload.add(FIRST, b"unused", LAST)
    page = s3.list_parts(**upload.target, MaxParts=1, PartNumberMarker=1)
    assert [(each["PartNumber"], each["Size"]) for each in page["Parts"]] == [(2, 6)]
    assert (page["IsTruncated"], page["NextPartNumberMarker"]) == (True, 2)
    assert "Contents" not in s3.list_objects_v2(Bucket=bucket)
    del upload.parts[1]
    etag = hashlib.md5(hashlib.md5(FIRST).digest() + hashlib.md5(LAST).digest()).hexdigest()
    results = [*at_once([upload.complete] * 3), upload.complete()]
    assert {each["ETag"] for each in results} == {f'"{etag}-2"'}
    assert results[0]["Location"].endswith(f"/{bucket}/a%20b/c")
    last = upload.read(PartNumber=2)
    assert (last["Body"].read(), last["PartsCount"], last["TagCount"]) == (LAST, 2, 1)
    assert (last["ContentType"], last["Metadata"]) == ("video/mp4", {"camera": "x"})
    assert alice.content(f"/{bucket}/a b/c") == FIRST + LAST
    with refused(404, "NoSuchUpload"):
        upload.complete(upload.parts[:1])
    with refused(404, "NoSuchUpload"):
        s3.abort_multipart_upload(**upload.target)


def test_an_empty_object(s3, bucket):
    upload = Upload.begin(s3, bucket).add(b"")
    upload.complete()
    assert upload.read()["Body"].read() == b""


def test_invalid_part_lists(s3, raw, bucket):
    upload = Upload.begin(s3, bucket).add(b"small", LAST)
    first, second = upload.parts
    for parts, code in (
        ([], "MalformedXML"),
        ([second, first], "InvalidPartOrder"),
        ([first, first], "InvalidPartOrder"),
        ([first | {"PartNumber": 3}], "InvalidPart"),
        ([first | {"ETag": second["ETag"]}], "InvalidPart"),
        ([first | {"ChecksumCRC32": second["ChecksumCRC32"]}], "InvalidPart"),
        ([first, second], "EntityTooSmall"),
    ):
        with refused(400, code):
            upload.complete(parts)
    with refused(400, "InvalidRequest"):
        upload.complete([second], MpuObjectSize=1)
    for query in ("", "&partNumber=0", "&partNumber=10001"):
        answer = raw("PUT", f"/{bucket}/key?uploadId={upload.target['UploadId']}{query}", b"data")
        assert error_of(answer) == (400, "InvalidArgument")
    upload.complete([second | {"ETag": second["ETag"].strip('"')}], MpuObjectSize=len(LAST))


def test_a_damaged_part_is_not_stored(s3, bucket):
    upload = Upload.begin(s3, bucket)
    with refused(400, "BadDigest"):
        upload.add(FIRST, ContentMD5=encoded(bytes(16)))
    assert "Parts" not in s3.list_parts(**upload.target)


def test_a_part_is_checked_against_the_standard_headers(s3, raw, bucket):
    upload = Upload.begin(s3, bucket)
    target = f"/{bucket}/key?uploadId={upload.target['UploadId']}&partNumber=1"
    for wrong in ({"Content-Digest": f"sha-256=:{encoded(bytes(32))}:"}, {"X-Expected-Entity-Length": "99"}):
        assert raw("PUT", target, LAST, wrong).status == 400
    for number in "12":
        assert raw("PUT", target[:-1] + number, LAST, {"Content-Range": "bytes 5-17/18"}).status == 400
    assert "Parts" not in s3.list_parts(**upload.target)
    right = {"Content-Digest": f"sha-256=:{encoded(hashlib.sha256(LAST).digest())}:"}
    assert raw("PUT", target, LAST, right | {"Content-Range": "bytes 0-12/99"}).status == 200


def test_a_composite_checksum(s3, bucket):
    upload = Upload.begin(s3, bucket, ChecksumAlgorithm="SHA256")
    with refused(400, "InvalidRequest"):
        upload.add(LAST, ChecksumAlgorithm="CRC32")
    upload.add(FIRST, LAST, ChecksumAlgorithm="SHA256")
    expected = encoded(hashlib.sha256(hashlib.sha256(FIRST).digest() + hashlib.sha256(LAST).digest()).digest())
    with refused(400, "InvalidRequest"):
        upload.complete([{"PartNumber": each["PartNumber"], "ETag": each["ETag"]} for each in upload.parts])
    with refused(400, "BadDigest"):
        upload.complete(ChecksumSHA256=encoded(bytes(32)) + "-2")
    with refused(400, "BadDigest"):
        upload.complete(ChecksumType="FULL_OBJECT")
    done = upload.complete(ChecksumSHA256=expected + "-2")
    assert (done["ChecksumSHA256"], done["ChecksumType"]) == (expected + "-2", "COMPOSITE")


def test_a_full_object_checksum(s3, bucket):
    for algorithm, kind in (("SHA1", "FULL_OBJECT"), ("CRC64NVME", "COMPOSITE")):
        with refused(400, "InvalidRequest"):
            Upload.begin(s3, bucket, ChecksumAlgorithm=algorithm, ChecksumType=kind)
    upload = Upload.begin(s3, bucket, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT").add(FIRST, LAST)
    expected = encoded(zlib.crc32(FIRST + LAST).to_bytes(4))
    with refused(400, "BadDigest"):
        upload.complete(ChecksumCRC32=encoded(bytes(4)))
    upload.complete(ChecksumCRC32=expected)
    read = upload.read(ChecksumMode="ENABLED")
    assert (read["ChecksumCRC32"], read["Body"].read()) == (expected, FIRST + LAST)


def test_conditions(s3, bucket):
    upload = Upload.begin(s3, bucket).add(LAST)
    with refused(404, "NoSuchKey"):
        upload.complete(IfMatch='"other"')
    etag = s3.put_object(Bucket=bucket, Key="key", Body=b"old")["ETag"]
    for condition in ({"IfNoneMatch": "*"}, {"IfMatch": '"other"'}):
        with refused(412, "PreconditionFailed"):
            upload.complete(**condition)
    assert upload.complete(IfMatch=etag)["ETag"] == upload.complete(IfMatch=etag)["ETag"]


def test_copied_parts(s3, s3_bob, bucket):
    s3.put_object(Bucket=bucket, Key="source", Body=FIRST)
    upload = Upload.begin(s3, bucket, ChecksumAlgorithm="CRC32C")

    def copy(upload, **options):
        number = len(upload.parts) + 1
        options |= {"PartNumber": number, "CopySource": f"{bucket}/source"}
        result = upload.s3.upload_part_copy(**upload.target, **options)["CopyPartResult"]
        upload.parts.append(
            {"PartNumber": number, "ETag": result["ETag"], "ChecksumCRC32C": result["ChecksumCRC32C"]}
        )

    for text, code in (
        ("0-1", "InvalidArgument"),
        ("bytes=2-1", "InvalidArgument"),
        (f"bytes=0-{5 * MIB}", "InvalidRange"),
    ):
        with refused(400, code):
            copy(upload, CopySourceRange=text)
    with refused(412, "PreconditionFailed"):
        copy(upload, CopySourceIfMatch='"other"')
    with refused(403, "AccessDenied"):
        copy(Upload.begin(s3_bob, new_bucket(s3_bob)))
    copy(upload)
    copy(upload, CopySourceRange=f"bytes=7-{2 * MIB}")
    upload.complete()
    assert upload.read()["Body"].read() == FIRST + FIRST[7 : 2 * MIB + 1]


def test_listing_and_aborting(s3, s3_bob, bucket):
    uploads = [Upload.begin(s3, bucket, key).target for key in ("a", "a", "a", "d/1", "e")]
    pages = s3.get_paginator("list_multipart_uploads").paginate(Bucket=bucket, PaginationConfig={"PageSize": 2})
    assert [each["UploadId"] for page in pages for each in page["Uploads"]] == [
        each["UploadId"] for each in uploads
    ]
    assert s3.list_multipart_uploads(Bucket=bucket, Delimiter="/")["CommonPrefixes"] == [{"Prefix": "d/"}]
    with refused(403, "AccessDenied"):
        s3_bob.list_multipart_uploads(Bucket=bucket)
    assert s3.abort_multipart_upload(**uploads[0])["ResponseMetadata"]["HTTPStatusCode"] == 204
    for target in (uploads[0], uploads[1] | {"Key": "e"}, uploads[1] | {"UploadId": "../x"}):
        with refused(404, "NoSuchUpload"):
            s3.list_parts(**target)
    s3.delete_bucket(Bucket=bucket)
    with refused(404, "NoSuchBucket"):
        s3.create_multipart_upload(Bucket=bucket, Key="a")
    s3.create_bucket(Bucket=bucket)
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)


def test_parts_are_deleted(start_s3):
    """The parts go when an upload is completed or aborted, and when its bucket or its user is removed."""
    daemon = start_s3()
    config = ("-c", str(daemon.config_path))
    s3 = s3_client(daemon)
    kept, removed = new_bucket(s3), new_bucket(s3)
    assert callfs("user", "add", "dave", "--unrestricted", *config).returncode == 0
    key = json.loads(callfs("key", "create", "--s3", "--user", "dave", "--json", *config).stdout)
    dave = s3_client(daemon, (key["access_key_id"], key["key"]))
    places = [(s3, kept), (s3, kept), (s3, removed), (dave, new_bucket(dave))]
    completed, aborted, *_ = [Upload.begin(*each).add(FIRST[:MIB]) for each in places]
    assert len(daemon.blobs()) == 4
    completed.complete()
    s3.abort_multipart_upload(**aborted.target)
    s3.delete_bucket(Bucket=removed)
    assert callfs("user", "remove", "dave", *config).returncode == 0
    eventually(lambda: len(daemon.blobs()) == 1, what="the deletion of the parts")


@pytest.mark.full_if(step="blob.written")
@pytest.mark.parametrize("step", ["blob.written", "write.before_command", "write.after_command"])
def test_killed_during_completion(start_s3, step):
    daemon = start_s3()
    s3 = s3_client(daemon)
    upload = Upload.begin(s3, new_bucket(s3)).add(FIRST, LAST)
    daemon.restart(launcher=(sys.executable, "-m", "tests.support.failing_daemon", step, "1"))
    with pytest.raises(BotoCoreError):
        upload.complete()
    daemon.wait_ended()
    daemon.start()
    upload.complete()
    assert upload.read()["Body"].read() == FIRST + LAST
    done = daemon.fsck("--deep")
    assert done.returncode == 0, done.stdout + done.stderr


def test_a_damaged_part_fails_the_completion(start_s3):
    daemon = start_s3()
    s3 = s3_client(daemon)
    upload = Upload.begin(s3, new_bucket(s3)).add(irregular := FIRST + b"!", LAST)
    with daemon.blob_of(irregular).open("r+b") as blob:
        blob.seek(3 * MIB)
        blob.write(b"damage")
    with refused(400, "InvalidPart"):
        upload.complete()
    s3.upload_part(**upload.target, PartNumber=1, Body=irregular)
    upload.complete()
    assert upload.read()["Body"].read() == irregular + LAST


@pytest.fixture
def cluster(tmp_path, needs_redis):
    with closing(metadata_server("redis")) as server:
        server.start()
        with closing(Cluster(tmp_path, server, nodes=0)) as cluster:
            for number in (1, 2, 3):
                cluster.add_node(s3_settings({"server": {"file_op_timeout": "30s"}}, f"127.0.0.{number}"))
            cluster.start()
            yield cluster


def test_parts_on_different_nodes(cluster):
    first, second, third = [s3_client(node) for node in cluster.nodes]
    upload = Upload.begin(first, new_bucket(first)).add(FIRST, through=second).add(FIRST[:MIB], through=third)
    cluster.nodes[2].kill()
    upload.complete()
    cluster.nodes[0].kill()
    upload.s3 = second
    assert upload.read()["Body"].read() == FIRST + FIRST[:MIB]


def upload_on_second_node(cluster):
    """Return an upload through the first node, whose only part has one copy, on the second node."""
    first, second, _ = cluster.nodes
    first.keep_single_copies()
    s3 = s3_client(second)
    return replace(Upload.begin(s3, new_bucket(s3)).add(FIRST), s3=s3_client(first))


def test_a_part_that_is_unavailable(cluster):
    upload = upload_on_second_node(cluster)
    cluster.nodes[1].kill()
    with refused(503, "ServiceUnavailable"):
        upload.complete()
    cluster.nodes[1].start()
    upload.complete()
    assert upload.read()["Body"].read() == FIRST


def test_a_completion_survives_a_disconnect(cluster):
    first, second, _ = cluster.nodes
    upload = upload_on_second_node(cluster)
    second.stop()
    with pytest.raises(ReadTimeoutError):
        replace(upload, s3=s3_client(first, read_timeout=0.3)).complete()
    second.cont()
    eventually(lambda: upload.s3.list_objects_v2(Bucket=upload.target["Bucket"])["KeyCount"], what="the object")
    assert upload.read()["Body"].read() == FIRST


@pytest.mark.full
def test_a_slow_completion_sends_its_status_first(cluster):
    first, second, _ = cluster.nodes
    upload = upload_on_second_node(cluster)
    target = "/{Bucket}/{Key}?uploadId={UploadId}".format(**upload.target)
    part = f"<Part><PartNumber>1</PartNumber><ETag>{upload.parts[0]['ETag']}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()
    second.stop()
    with closing(HTTPConnection(*s3_address(first), timeout=30)) as connection:
        connection.request("POST", target, body, RawS3(first).sign("POST", target, body))
        response = connection.getresponse()
        second.cont()
        assert ElementTree.fromstring(response.read()).findtext("{*}ETag") == upload.read()["ETag"]


def test_memory_is_constant(start_s3):
    daemon = start_s3()
    s3 = s3_client(daemon)
    upload = Upload.begin(s3, new_bucket(s3)).add(*[FIRST] * sized(20, 200))
    before = daemon.resident_bytes()
    daemon.forget_peak()
    upload.complete()
    assert daemon.resident_bytes(peak=True) - before < 40 * MIB


def test_an_idle_upload_expires(start_s3):
    daemon = start_s3({"server": {"upload_expiry": "1s"}})
    s3 = s3_client(daemon)
    bucket = new_bucket(s3)
    Upload.begin(s3, bucket)

    def has_expired():
        # Aborting another upload starts the janitor's round.
        s3.abort_multipart_upload(**Upload.begin(s3, bucket, "other").target)
        return "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)

    eventually(has_expired, what="the expiry of the upload")


def test_an_upload_adds_a_version(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    first, second = Upload.begin(s3, bucket).add(b"first"), Upload.begin(s3, bucket).add(b"second")
    version_id = first.complete()["VersionId"]
    assert second.complete()["VersionId"] != version_id
    assert first.read(VersionId=version_id)["Body"].read() == b"first"


def test_a_completion_does_not_recreate_a_private_directory(s3, alice, bucket):
    assert alice.patch(alice.made(f"/{bucket}/private"), mode="0700").status == 200
    upload = Upload.begin(s3, bucket, "private/key").add(b"secret")
    assert alice.patch(f"/{bucket}/private", destination=f"/{bucket}/renamed").status == 200
    with refused(409, "OperationAborted"):
        upload.complete()


def listed_uploads(client, bucket, query=""):
    uploads = client.request("GET", f"/v1/uploads{query}").json()["uploads"]
    return [each for each in uploads if each["path"] is None or each["path"].startswith(f"/{bucket}/")]


def test_uploads_are_listed_and_deleted_with_resumable_ones(s3, alice, bob, carol, bucket):
    first, second = (Upload.begin(s3, bucket, key).add(LAST) for key in "ab")
    listed = listed_uploads(alice, bucket)
    assert [(each["path"], each["offset"], each["protocol"]) for each in listed] == [
        (f"/{bucket}/{key}", len(LAST), "s3") for key in "ab"
    ]
    assert listed_uploads(carol, bucket, "?all=true") == listed
    assert listed_uploads(bob, bucket) == listed_uploads(carol, bucket) == []
    assert bob.request("DELETE", f"/v1/uploads/{listed[0]['id']}").status == 404
    for client, upload in ((alice, first), (carol, second)):
        assert client.request("DELETE", f"/v1/uploads/{upload.target['UploadId']}").status == 204
        with refused(404, "NoSuchUpload"):
            upload.complete()


def test_a_limited_key_sees_only_uploads_that_it_could_write(daemon, s3, alice, bucket):
    upload_id = Upload.begin(s3, bucket).target["UploadId"]
    key = alice.request("POST", "/v1/keys", b'{"level": "append"}').json()["key"]
    with closing(Client(daemon.address, key)) as limited:
        assert listed_uploads(limited, bucket) == []
        assert limited.request("DELETE", f"/v1/uploads/{upload_id}").status == 404


@pytest.mark.parametrize("ending", ["REST", "WebDAV", "move"])
def test_uploads_end_with_their_bucket(s3, alice, bucket, ending):
    upload_id = Upload.begin(s3, bucket).add(LAST).target["UploadId"]
    if ending == "move":
        assert alice.patch(f"/{bucket}", destination=f"/{new_bucket(s3)}/inside").status == 200
    else:
        assert (
            alice.request("DELETE", f"/v1/files/{bucket}" if ending == "REST" else f"/dav/{bucket}").status == 204
        )
    assert upload_id not in [each["id"] for each in listed_uploads(alice, bucket)]


def test_uploads_follow_a_renamed_bucket(s3, alice, bucket):
    upload = Upload.begin(s3, bucket).add(LAST)
    assert alice.patch(f"/{bucket}", name=f"{bucket}-2").status == 200
    assert [each["path"] for each in listed_uploads(alice, f"{bucket}-2")] == [f"/{bucket}-2/key"]
    replace(upload, target=upload.target | {"Bucket": f"{bucket}-2"}).complete()


def test_a_repeated_completion_succeeds_only_while_the_object_has_its_content(s3, bucket):
    where = {"Bucket": bucket, "Key": "k"}
    for change in (s3.put_object, s3.delete_object):
        upload = where | {"UploadId": s3.create_multipart_upload(**where)["UploadId"]}
        parts = {"Parts": [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}]}
        for _ in range(2):
            s3.complete_multipart_upload(**upload, MultipartUpload=parts)
        change(**where)
        with pytest.raises(ClientError, match="NoSuchUpload"):
            s3.complete_multipart_upload(**upload, MultipartUpload=parts)


def test_uploads_count_against_a_directory_quota_together(s3, carol, bucket):
    assert carol.request("PATCH", f"/v1/policy/{bucket}", b'{"quota": {"bytes": 1000}}').status == 200
    first, second = Upload.begin(s3, bucket, "a").add(bytes(600)), Upload.begin(s3, bucket, "b")
    with pytest.raises(ClientError, match="unfinished uploads count too"):
        second.add(bytes(600))
    second.add(bytes(400)).complete()
    first.complete()


@pytest.mark.parametrize("uploads", [1, 6])
@pytest.mark.parametrize("quota", [b"quota", b"child_quota"])
def test_concurrent_parts_stay_within_a_directory_quota(s3, daemon, carol, bucket, uploads, quota):
    assert carol.request("PATCH", f"/v1/policy/{bucket}", b'{"%s": {"bytes": 1000}}' % quota).status == 200
    raw, body = RawS3(daemon), bytes(600)
    ids = [Upload.begin(s3, bucket, "new/key").target["UploadId"] for _ in range(uploads)]
    with ExitStack() as stack:
        wires = [stack.enter_context(raw.http.connect()) for _ in range(6)]
        for number, wire in enumerate(wires):
            target = f"/{bucket}/new/key?partNumber={number + 1}&uploadId={ids[number % uploads]}"
            headers = raw.sign("PUT", target, body) | {"Content-Length": "600", "Expect": "100-continue"}
            wire.send_request("PUT", target, headers)
            assert wire.read_head().status == 100
        for wire in wires:
            wire.send(body)
        assert sorted(wire.read_answer().status for wire in wires) == [200] + [403] * 5


def test_the_number_of_uploads_is_limited(start_s3):
    assert multipart.MAX_OPEN_UPLOADS == 1000
    limit = sized(20, multipart.MAX_OPEN_UPLOADS)
    daemon = start_s3(launcher=limited(multipart, "MAX_OPEN_UPLOADS", limit))
    alice, bob = RawS3(daemon), RawS3(daemon, "bob")
    assert alice("PUT", "/first").status == alice("PUT", "/second").status == bob("PUT", "/third").status == 200
    for number in range(limit):
        assert alice("POST", f"/first/{number}?uploads").status == 200
    assert error_of(alice("POST", "/second/key?uploads")) == (503, "SlowDown")
    assert bob("POST", "/third/key?uploads").status == 200
    assert alice("DELETE", "/first").status == 204
    assert alice("POST", "/second/key?uploads").status == 200
