"""ListObjects and ListObjectsV2 on the wire. The order of keys is checked in the contract of the stores."""

import pytest

from tests.support.daemon import callfs
from tests.support.s3_api import error_of, refused

KEYS = ["a b+c%.txt", "a-b", "a/1", "a/2/x", "a0", "d/", "d/<&>", "e/", "\u00e9/\U0001f600"]


@pytest.fixture
def filled(s3, bucket):
    for key in KEYS:
        s3.put_object(Bucket=bucket, Key=key, Body=b"" if key.endswith("/") else b"data")
    return bucket


def names(page):
    found = [each["Key"] for each in page.get("Contents", ())]
    return sorted(found + [each["Prefix"] for each in page.get("CommonPrefixes", ())])


@pytest.mark.parametrize("operation", ["list_objects", "list_objects_v2"])
def test_pages(s3, filled, operation):
    def listed(**parameters):
        pages = s3.get_paginator(operation).paginate(Bucket=filled, PaginationConfig={"PageSize": 2}, **parameters)
        return [name for page in pages for name in names(page)]

    assert listed() == KEYS
    assert listed(Delimiter="/") == ["a b+c%.txt", "a-b", "a/", "a0", "d/", "e/", "\u00e9/"]
    assert listed(Delimiter="/", Prefix="d/") == ["d/", "d/<&>"]
    assert listed(Delimiter="b", Prefix="a") == ["a b", "a-b", "a/1", "a/2/x", "a0"]
    assert listed(Prefix="a//") == listed(Prefix="..") == listed(Prefix="a0/") == []


def test_the_elements_of_a_page(s3, filled):
    page = s3.list_objects_v2(Bucket=filled, StartAfter="a b+", MaxKeys=1, FetchOwner=True, Prefix="a ")
    (listed,), head = page["Contents"], s3.head_object(Bucket=filled, Key=KEYS[0])
    assert (listed["ETag"], listed["LastModified"], listed["Size"]) == (head["ETag"], head["LastModified"], 4)
    assert (listed["Owner"]["ID"], listed["ChecksumAlgorithm"]) == ("alice", ["CRC32"])
    assert (page["StartAfter"], page["Prefix"], page["KeyCount"], page["IsTruncated"]) == ("a b+", "a ", 1, False)
    assert "Owner" not in s3.list_objects_v2(Bucket=filled)["Contents"][0]
    assert "Owner" in s3.list_objects(Bucket=filled)["Contents"][0]
    empty = s3.list_objects(Bucket=filled, MaxKeys=0)
    assert (names(empty), empty["IsTruncated"], empty["Marker"]) == ([], False, "")


def test_keys_without_encoding(raw, filled):
    assert b"<Key>d/&lt;&amp;&gt;</Key>" in raw("GET", f"/{filled}?prefix=d").body


def test_files_of_other_front_ends(s3, alice, bucket):
    alice.stored(f"/{bucket}/implicit/file", b"data")
    assert names(s3.list_objects_v2(Bucket=bucket)) == ["implicit/file"]
    assert alice.request("DELETE", f"/v1/files/{bucket}/implicit/file").status == 204
    assert names(s3.list_objects_v2(Bucket=bucket)) == ["implicit/"]


@pytest.mark.parametrize(
    "query",
    ["max-keys=-1", "max-keys=x", "encoding-type=hex", "list-type=3", "list-type=2&continuation-token=%21"],
)
def test_invalid_parameters(raw, bucket, query):
    assert error_of(raw("GET", f"/{bucket}?{query}")) == (400, "InvalidArgument")


def test_permissions(daemon, alice, s3, s3_bob, s3_anonymous, filled):
    for client in (s3_bob, s3_anonymous):
        with refused(403, "AccessDenied"):
            client.list_objects_v2(Bucket=filled)
        with refused(404, "NoSuchBucket"):
            client.list_objects(Bucket="missing")
    environment = {"CALLFS_CLIENT_URL": daemon.origin, "CALLFS_CLIENT_KEY": daemon.keys["carol"]}
    done = callfs("grant", f"/{filled}/a", "anyone", "read", environment=environment)
    assert done.returncode == 0, done.stderr
    s3.put_object(Bucket=filled, Key="a/private", Body=b"data")
    assert alice.patch(f"/{filled}/a/private", mode="0600").status == 200
    page = s3_anonymous.list_objects(Bucket=filled, Prefix="a/")
    assert names(page) == ["a/1", "a/2/x"]
    assert "Owner" not in page["Contents"][0]
    with refused(403, "AccessDenied"):
        s3_anonymous.list_objects(Bucket=filled)
    readable, _, private = s3_bob.list_objects(Bucket=filled)["Contents"]
    assert private["ETag"] != readable["ETag"], "the MD5 of an unreadable file is shown"


def test_only_minio_clients_get_milliseconds(raw, alice, bucket):
    """``mc diff`` reports a copy whose listed time is before that of its source."""
    assert alice.put(f"/{bucket}/f", b"1").status == 201
    written = alice.head(f"/{bucket}/f")["X-CallFS-MTime"].encode()
    exact, whole = written[:23] + b"Z", written[:19] + b".000Z"
    for agent, time in (("MinIO (linux; amd64) minio-go/v7.0.90 mc/1", exact), ("Boto3/1", whole)):
        assert time in raw("GET", f"/{bucket}?list-type=2", None, {"User-Agent": agent}).body
