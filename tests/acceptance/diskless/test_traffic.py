"""Ranges, multipart uploads and copies transfer no more than they must."""

import hashlib
import json
import random
import zlib
from base64 import b64encode

import pytest

from callfs.backends.s3.labels import parse_label
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.encryption.keys import Keyring
from tests import tiers
from tests.support.s3_api import new_bucket, refused, s3_client
from tests.support.waiting import eventually
from tests.support.websocket import WebSocket, websocket_target

MIB = 1 << 20
CONTENT = random.Random("traffic").randbytes(3 * MIB)
PART = random.Random("part").randbytes(5 * MIB)
START = 600_000
RANGE = {"Range": f"bytes={START}-{START + 99}"}


@pytest.fixture
def s3(daemon):
    return s3_client(daemon)


@pytest.fixture
def name(s3):
    return new_bucket(s3)


def uploaded(s3, name, parts):
    """Upload the parts of the key ``k``, and return the arguments that complete it."""
    upload = {"Bucket": name, "Key": "k", "UploadId": s3.create_multipart_upload(Bucket=name, Key="k")["UploadId"]}
    listed = [
        {"PartNumber": number, "ETag": s3.upload_part(**upload, PartNumber=number, Body=part)["ETag"]}
        for number, part in enumerate(parts, 1)
    ]
    return upload | {"MultipartUpload": {"Parts": listed}}


def test_a_range_costs_one_chunk_in_every_front_end(bucket, alice, nobody, s3, name):
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    key, path = {"Bucket": name, "Key": "k"}, f"/{name}/k"
    old, _ = (s3.put_object(**key, Body=CONTENT)["VersionId"] for _ in range(2))
    order = json.dumps({"path": path, "expiry_seconds": 600, "max_uses": 5}).encode()
    token = alice.request("POST", "/v1/links/generate", order).json()["token"]

    def over_sftp():
        with alice.sftp.opened(path, "rb") as file:
            file.seek(START)
            return file.read(100)

    for way, read in {
        "REST": lambda: alice.request("GET", f"/v1/files{path}", None, RANGE).body,
        "WebDAV": lambda: alice.request("GET", f"/dav{path}", None, RANGE).body,
        "link": lambda: nobody.request("GET", f"/download/{token}", None, RANGE).body,
        "S3": lambda: s3.get_object(**key, **RANGE)["Body"].read(),
        "version": lambda: s3.get_object(**key, **RANGE, VersionId=old)["Body"].read(),
        "SFTP": over_sftp,
    }.items():
        with bucket.recording() as traffic:
            assert read() == CONTENT[START : START + 100], way
        assert (len(traffic), traffic.content) == (2, (0, CHUNK_BYTES)), way
    target = websocket_target(path, f"mode=download&offset={len(CONTENT) - 100}")
    with bucket.recording() as traffic, WebSocket(alice, target) as socket:
        assert socket.receive_all()[1] == 1000
    assert (len(traffic), traffic.content) == (2, (0, CHUNK_BYTES))


def test_without_a_garbage_delay_a_blob_is_opened_at_its_lookup(own_bucket, start_daemon):
    client = start_daemon(own_bucket.settings(garbage_delay=0)).client()
    client.stored("/f", CONTENT)
    with own_bucket.recording() as traffic:
        assert client.request("GET", "/v1/files/f", None, RANGE).body == CONTENT[START : START + 100]
    assert traffic.content[1] > CHUNK_BYTES


def test_each_range_costs_one_request(bucket, alice, home):
    path = alice.stored(f"{home}/f", CONTENT)
    for spans, chunks in (
        ([(0, 1)], 1),
        ([(CHUNK_BYTES - 1, CHUNK_BYTES + 1)], 2),
        ([(START, START + 2 * MIB)], 9),
        ([(5, 50), (2 * MIB, 2 * MIB + 300_000), (START, START + 50)], 4),
    ):
        header = "bytes=" + ",".join(f"{start}-{end - 1}" for start, end in spans)
        with bucket.recording() as traffic:
            answer = alice.request("GET", f"/v1/files{path}", None, {"Range": header})
        assert all(CONTENT[start:end] in answer.body for start, end in spans)
        assert (len(traffic), traffic.content) == (len(spans) + 1, (0, chunks * CHUNK_BYTES)), header


def test_an_encrypted_range_costs_its_header_and_its_chunks(encrypted):
    node, bucket = encrypted
    client = node.client()
    client.stored("/range", CONTENT)
    for start, length in ((0, 100), (START, 100), (START, 2 * MIB), (len(CONTENT) - 100, 100)):
        with bucket.recording() as traffic:
            answer = client.request(
                "GET", "/v1/files/range", None, {"Range": f"bytes={start}-{start + length - 1}"}
            )
        assert answer.body == CONTENT[start : start + length]
        assert len(traffic) == 2
        assert traffic.content[1] < length + 20_000


@pytest.mark.parametrize("damage", [None, b"", b"short", bytes(MIB)], ids=["missing", "empty", "cut", "changed"])
def test_a_range_of_a_damaged_blob_is_an_error(bucket, daemon, alice, s3, name, damage):
    path = alice.stored(f"/{name}/k", CONTENT[:MIB])
    bucket.replace(bucket.blobs()[-1], damage)
    assert alice.request("GET", f"/v1/files{path}", None, RANGE).refused(503, "CONTENT_LOST")
    with refused(503, "ServiceUnavailable"):
        s3.get_object(Bucket=name, Key="k", **RANGE)
    if damage is None:
        eventually(lambda: ("blob_missing", path) in [(e.get("event"), e.get("path")) for e in daemon.events()])


@pytest.mark.parametrize("last", [CONTENT, b"inline", b""], ids=["blob", "inline", "empty"])
def test_a_multipart_upload_is_sent_once_and_fetched_once(bucket, alice, s3, name, last):
    parts = [bytes([number]) + PART for number in range(tiers.sized(1, 12))] + [last]
    whole = b"".join(parts)
    with bucket.recording() as traffic:
        s3.complete_multipart_upload(**uploaded(s3, name, parts))
    assert traffic.content == (len(whole), len(whole))
    with bucket.recording() as traffic:
        stored = alice.get(f"/{name}/k")
    assert stored.body == whole
    assert stored["Repr-Digest"] == f"sha-256=:{b64encode(hashlib.sha256(whole).digest()).decode()}:"
    joined = traffic[0].target.split("/", 2)[2]
    assert label_of(bucket, joined).path == f"/{name}/k"


def label_of(bucket, key):
    response = bucket.server.client().head_object(Bucket=bucket.server.bucket, Key=key)
    return parse_label(response["ResponseMetadata"]["HTTPHeaders"], key.rpartition("/")[2], Keyring())


def test_the_bucket_joins_unsigned_parts_only_if_they_are_intact(bucket, daemon, alice, name):
    s3 = s3_client(daemon, s3={"payload_signing_enabled": False})
    upload, whole = uploaded(s3, name, [PART, CONTENT[:MIB]]), PART + CONTENT[:MIB]
    bucket.replace(bucket.blobs()[-1], bytes(MIB))
    with refused(400, "InvalidPart"):
        s3.complete_multipart_upload(**upload)
    s3.upload_part(Bucket=name, Key="k", UploadId=upload["UploadId"], PartNumber=2, Body=CONTENT[:MIB])
    with bucket.recording() as traffic:
        s3.complete_multipart_upload(**upload)
    assert traffic.content == (0, len(whole))
    assert alice.get(f"/{name}/k").body == whole


def test_a_joined_object_has_checksums(bucket, alice, s3, name):
    s3.complete_multipart_upload(**uploaded(s3, name, [PART, CONTENT]))
    bucket.replace(bucket.blobs()[-1], bytes(8 * MIB))
    assert alice.request("GET", f"/v1/files/{name}/k", None, RANGE).refused(503, "CONTENT_LOST")


@pytest.mark.parametrize("damage", [None, bytes(MIB), CONTENT], ids=["missing", "changed", "extended"])
def test_a_damaged_part_is_not_published(bucket, alice, s3, name, monkeypatch, damage):
    if damage is None and not bucket.server.is_given:
        monkeypatch.setattr(bucket, "refusal", (404, "NoSuchKey"))  # moto sends 500, which is retried for a minute
    upload = uploaded(s3, name, [PART, CONTENT[:MIB]])
    bucket.replace(bucket.blobs()[-1], damage)
    before = bucket.blobs()
    with refused(400, "InvalidPart"):
        s3.complete_multipart_upload(**upload)
    assert not alice.exists(f"/{name}/k")
    assert set(bucket.blobs()) <= set(before)


@pytest.mark.parametrize("size", [5000, len(CONTENT)])
def test_a_copy_transfers_no_content(bucket, alice, s3, name, size):
    etag = s3.put_object(Bucket=name, Key="k", Body=CONTENT[:size], Metadata={"a": "b"})["ETag"]
    with bucket.recording() as traffic:
        s3.copy_object(Bucket=name, Key="copy", CopySource=f"{name}/k")
    assert traffic.content == (0, 0)
    copy = s3.get_object(Bucket=name, Key="copy")
    assert (copy["Body"].read(), copy["ETag"], copy["Metadata"]) == (CONTENT[:size], etag, {"a": "b"})
    assert label_of(bucket, bucket.blobs()[-1]).path == f"/{name}/copy"


def test_a_copy_is_fetched_once_for_missing_digests(bucket, daemon, alice, s3, name):
    alice.stored(f"/{name}/k", CONTENT)
    source = bucket.blobs()[-1]
    with bucket.recording() as traffic:
        result = s3.copy_object(Bucket=name, Key="copy", CopySource=f"{name}/k", ChecksumAlgorithm="CRC32")
    assert traffic.content == (0, len(CONTENT))
    assert result["CopyObjectResult"]["ETag"] == f'"{hashlib.md5(CONTENT, usedforsecurity=False).hexdigest()}"'
    assert result["CopyObjectResult"]["ChecksumCRC32"] == b64encode(zlib.crc32(CONTENT).to_bytes(4)).decode()
    bucket.replace(source, bytes(len(CONTENT)))
    logged = len(daemon.log_text())
    with refused(503, "ServiceUnavailable"):
        s3.copy_object(Bucket=name, Key="damaged", CopySource=f"{name}/k")
    eventually(lambda: "copy_discarded" in daemon.log_text()[logged:])


def test_a_copy_keeps_a_private_source_private(daemon, alice, s3, name):
    alice.patch(alice.stored(f"/{name}/k", CONTENT[:5000]), mode="0600")
    other = s3_client(daemon, "bob")
    with refused(403, "AccessDenied"):
        other.copy_object(Bucket=new_bucket(other), Key="copy", CopySource=f"{name}/k")
    s3.copy_object(Bucket=name, Key="copy", CopySource=f"{name}/k")
    assert alice.head(f"/{name}/copy")["X-CallFS-Mode"] == "0600"


def check_join_and_copy(s3):
    name = new_bucket(s3)
    s3.complete_multipart_upload(**uploaded(s3, name, [PART, CONTENT[:5000]]))
    s3.copy_object(Bucket=name, Key="copy", CopySource=f"{name}/k")
    assert s3.get_object(Bucket=name, Key="copy")["Body"].read() == PART + CONTENT[:5000]


@pytest.mark.parametrize("refusal", [(501, "NotImplemented"), (403, "AccessDenied")])
def test_a_refusal_falls_back_to_streaming(bucket, daemon, s3, monkeypatch, refusal):
    monkeypatch.setattr(bucket, "refusal", refusal)
    logged = len(daemon.log_text())
    check_join_and_copy(s3)
    assert bucket.server.uploads(bucket.prefix) == []
    eventually(lambda: "s3_join_failed" in daemon.log_text()[logged:])


def test_encrypted_content_is_streamed(encrypted):
    node, bucket = encrypted
    check_join_and_copy(s3_client(node))
    assert not any(PART[:64] in bucket.read(key) for key in bucket.blobs())
