"""Buckets and their settings, and the permission that each operation needs."""

import secrets

import pytest
from botocore.exceptions import ClientError

from callfs.model import Level
from tests.acceptance.test_permission_levels import call, state
from tests.support.s3_api import RawS3, error_of, new_bucket, refused, s3_client

TAGS = {"TagSet": [{"Key": "team", "Value": "a"}]}


def names_of(s3, **options):
    return [each["Name"] for each in s3.list_buckets(**options)["Buckets"]]


def test_a_new_bucket_is_private(s3, s3_bob, s3_admin, alice, bob, bucket):
    assert alice.head(f"/{bucket}")["X-CallFS-Mode"] == "0700"
    assert bob.put(f"/{bucket}/file").status == 403
    assert [bucket in names_of(each, Prefix=bucket) for each in (s3, s3_admin, s3_bob)] == [True, True, False]
    s3.create_bucket(Bucket=bucket)
    with refused(409, "BucketAlreadyExists"):
        s3_bob.create_bucket(Bucket=bucket)
    call(alice, "PATCH", f"/v1/grants/{bucket}", grants={"user:bob": "append"})
    s3_bob.create_bucket(Bucket=bucket)
    s3_bob.put_object(Bucket=bucket, Key="key")
    s3.delete_object(Bucket=bucket, Key="key")


def test_a_bucket_that_leads_to_a_grant(s3_bob, alice, bucket):
    alice.made(f"/{bucket}/above")
    call(alice, "PATCH", f"/v1/grants{alice.made(f'/{bucket}/above/shared')}", grants={"user:bob": "write"})
    assert names_of(s3_bob, Prefix=bucket) == [bucket]
    s3_bob.head_bucket(Bucket=bucket)
    s3_bob.create_bucket(Bucket=bucket)
    with refused(404, "NoSuchKey"):
        s3_bob.get_object(Bucket=bucket, Key="above/shared/missing")
    for key in ("missing", "above/"):
        with refused(403, "AccessDenied"):
            s3_bob.get_object(Bucket=bucket, Key=key)


@pytest.mark.parametrize(
    "name", ["ab", "Upper", "a_b", "-ab", "ab-", "a..b", "a.-b", "10.0.0.1", "a" * 64, "a%20b"]
)
def test_invalid_names(raw, name):
    assert error_of(raw("PUT", f"/{name}")) == (400, "InvalidBucketName")


def test_existing_directories_are_buckets(s3, alice):
    prefix = f"Old_{secrets.token_hex(4)}"
    for name in ("1", "2", "3", "with space"):
        alice.stored(f"/{prefix}{name}/file")
    alice.stored(f"/{prefix}file")
    pages = s3.get_paginator("list_buckets").paginate(Prefix=prefix, PaginationConfig={"PageSize": 2})
    assert [[each["Name"][-1] for each in page["Buckets"]] for page in pages] == [["1", "2"], ["3"]]
    s3.create_bucket(Bucket=f"{prefix}1")
    with refused(404, "NoSuchBucket"):
        s3.get_object(Bucket=f"{prefix}file", Key="key")


def test_deletion(s3, raw, bucket):
    s3.put_bucket_tagging(Bucket=bucket, Tagging=TAGS)
    s3.put_object(Bucket=bucket, Key="d/key")
    with refused(409, "BucketNotEmpty"):
        s3.delete_bucket(Bucket=bucket)
    s3.delete_object(Bucket=bucket, Key="d/key")
    assert error_of(raw("DELETE", f"/{bucket}?analytics")) == (501, "NotImplemented")
    s3.delete_bucket_website(Bucket=bucket)
    s3.delete_bucket(Bucket=bucket)
    for method, target in [("DELETE", ""), ("GET", "?location"), ("GET", "/key"), ("DELETE", "/key")]:
        assert error_of(raw(method, f"/{bucket}{target}")) == (404, "NoSuchBucket")
    s3.create_bucket(Bucket=bucket)
    with refused(404, "NoSuchTagSet"):
        s3.get_bucket_tagging(Bucket=bucket)


def test_settings(s3, raw, bucket):
    assert s3.get_bucket_location(Bucket=bucket)["LocationConstraint"] is None
    tagged = new_bucket(s3, CreateBucketConfiguration={"Tags": TAGS["TagSet"]})
    assert s3.get_bucket_tagging(Bucket=tagged)["TagSet"] == TAGS["TagSet"]
    s3.delete_bucket_tagging(Bucket=tagged)
    assert error_of(raw("GET", f"/{tagged}?tagging")) == (404, "NoSuchTagSet")
    assert error_of(raw("GET", f"/{bucket}?policy")) == (404, "NoSuchBucketPolicy")
    assert raw("GET", f"/{bucket}?logging").status == 200
    for subresource in ("encryption", "website", "logging", "notification", "replication"):
        assert error_of(raw("PUT", f"/{bucket}?{subresource}", b"<a/>")) == (501, "NotImplemented")


def test_acls_of_a_user_who_may_not_publish(s3, carol, bucket):
    s3.put_object(Bucket=bucket, Key="key", ACL="bucket-owner-full-control")
    acl = s3.get_object_acl(Bucket=bucket, Key="key")
    assert [(each["Grantee"]["ID"], each["Permission"]) for each in acl["Grants"]] == [("alice", "FULL_CONTROL")]
    s3.put_bucket_acl(Bucket=bucket, AccessControlPolicy={"Owner": acl["Owner"], "Grants": acl["Grants"]})
    with refused(400, "AccessControlListNotSupported"):
        s3.put_bucket_acl(Bucket=bucket, AccessControlPolicy={"Owner": acl["Owner"], "Grants": []})
    with refused(400, "AccessControlListNotSupported"):
        s3.put_object_acl(Bucket=bucket, Key="key", ACL="public-read")
    call(carol, "PATCH", f"/v1/grants/{bucket}", grants={"anyone": "read"})
    s3.put_object(Bucket=bucket, Key="new/key", ACL="public-read")


def test_anonymous_requests(s3, s3_anonymous, carol, daemon, bucket):
    s3.put_object(Bucket=bucket, Key="key", Body=b"x")
    anonymous = RawS3(daemon, None)
    assert [anonymous("GET", f"/{bucket}/{key}").status for key in ("key", "missing")] == [403, 403]
    call(carol, "PATCH", f"/v1/grants/{bucket}", grants={"anyone": "read"})
    assert s3_anonymous.get_object(Bucket=bucket, Key="key")["Body"].read() == b"x"
    assert anonymous("GET", f"/{bucket}/missing").status == 404
    assert anonymous("GET", f"/{bucket}/key?response-content-type=a").status == 400
    for method, target in [("PUT", "/new"), ("DELETE", "/key"), ("GET", "/key?versionId=null"), ("GET", "?acl")]:
        assert error_of(anonymous(method, f"/{bucket}{target}")) == (403, "AccessDenied")


def operations(s3, name):
    """Return the operations on a bucket by the level that they need. Those of one level do not undo each other."""
    bucket, key = {"Bucket": name}, {"Bucket": name, "Key": "d/key"}

    def delete_objects():
        result = s3.delete_objects(**bucket, Delete={"Objects": [{"Key": "d/second"}]})
        for error in result.get("Errors", ()):
            raise ClientError({"Error": error, "ResponseMetadata": {"HTTPStatusCode": 403}}, "DeleteObjects")

    return {
        Level.READ: [
            lambda: s3.get_object(**key),
            lambda: s3.get_object(**bucket, Key="d/"),
            lambda: s3.get_object_tagging(**key),
            lambda: s3.get_object_acl(**key),
            lambda: s3.get_object_attributes(**key, ObjectAttributes=["ETag"]),
            lambda: s3.get_bucket_acl(**bucket),
            lambda: s3.get_bucket_location(**bucket),
            lambda: s3.get_bucket_logging(**bucket),
            lambda: s3.get_bucket_tagging(**bucket),
        ],
        Level.APPEND: [
            lambda: s3.put_object(**bucket, Key="d/new"),
            lambda: s3.put_object(**bucket, Key="d/"),
            lambda: s3.put_object(**bucket, Key="e/"),
            lambda: s3.copy_object(**bucket, Key="copy", CopySource=key),
        ],
        Level.WRITE: [
            lambda: s3.put_object(**key, Body=b"new"),
            lambda: s3.put_object(**bucket, Key="d/", Metadata={"k": "v"}),
            lambda: s3.copy_object(**key, CopySource=key, MetadataDirective="REPLACE"),
            lambda: s3.copy_object(**key, CopySource=f"{name}/d/second"),
            lambda: s3.put_object_tagging(**key, Tagging=TAGS),
            lambda: s3.put_object_acl(**key, ACL="private"),
            lambda: s3.delete_object(**bucket, Key="d/"),
            lambda: s3.delete_object(**bucket, Key="missing"),
            lambda: s3.delete_object(**key),
            delete_objects,
        ],
        Level.MANAGE: [
            lambda: s3.put_bucket_acl(**bucket, ACL="private"),
            lambda: s3.delete_bucket_tagging(**bucket),
            lambda: s3.delete_bucket_policy(**bucket),
            lambda: s3.delete_bucket_encryption(**bucket),
        ],
    }


@pytest.mark.parametrize("level", list(Level), ids=lambda level: level.label)
@pytest.mark.parametrize("through", ["grant", "key"])
def test_levels(daemon, s3, s3_bob, alice, carol, bucket, through, level):
    for key in ("d/", "d/key", "d/second"):
        s3.put_object(Bucket=bucket, Key=key)
    s3.put_bucket_tagging(Bucket=bucket, Tagging=TAGS)
    client = s3_bob
    if through == "key":
        scope = {"level": level.label, "path": f"/{bucket}"} if level else {"path": "/elsewhere"}
        key = call(alice, "POST", "/v1/keys", s3=True, **scope)
        client = s3_client(daemon, (key["access_key_id"], key["key"]))
    elif level:
        call(alice, "PATCH", f"/v1/grants/{bucket}", grants={"user:bob": level.label})
    table, before = operations(client, bucket), state(carol, f"/{bucket}")
    for operation in (each for needed in table if needed > level for each in table[needed]):
        with refused(403, "AccessDenied"):
            operation()
    assert state(carol, f"/{bucket}") == before
    for operation in (each for needed in table if needed <= level for each in table[needed]):
        operation()


def test_deleting_a_bucket_needs_manage(daemon, s3, alice, bucket):
    key = call(alice, "POST", "/v1/keys", s3=True, level="write")
    with refused(403, "AccessDenied"):
        s3_client(daemon, (key["access_key_id"], key["key"])).delete_bucket(Bucket=bucket)


def test_a_copy_needs_to_read_its_source(s3, s3_bob, bucket):
    s3.put_object(Bucket=bucket, Key="key")
    with refused(403, "AccessDenied"):
        s3_bob.copy_object(Bucket=new_bucket(s3_bob), Key="key", CopySource=f"{bucket}/key")


def test_pruning_needs_the_permission_to_delete(s3, s3_bob, alice):
    name = f"open-{secrets.token_hex(4)}"
    alice.stored(f"/{name}/d/file")
    s3_bob.put_object(Bucket=name, Key="d/own")
    assert alice.delete(f"/{name}/d/file").status == 204
    s3_bob.delete_object(Bucket=name, Key="d/own")
    assert alice.exists(f"/{name}/d")


def test_changing_a_directory_needs_write(s3, s3_bob, alice, bucket):
    """A grant on the parent lets Bob delete a closed directory as a whole, but not change it."""
    s3.put_object(Bucket=bucket, Key="d/key")
    alice.post(f"/{bucket}/d/")
    call(alice, "PATCH", f"/v1/grants/{bucket}", grants={"user:bob": "write"})
    assert alice.patch(f"/{bucket}/d", mode="0700").status == 200
    with refused(403, "AccessDenied"):
        s3_bob.delete_object(Bucket=bucket, Key="d/")
