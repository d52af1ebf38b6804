"""Object lock, through S3 and against the other front ends."""

from datetime import UTC, datetime, timedelta

import pytest

from tests.acceptance.test_permission_levels import call
from tests.support.s3_api import new_bucket, refused, s3_client


def in_days(days):
    return datetime.now(UTC).replace(microsecond=0) + timedelta(days=days)


def configure(client, bucket, **default):
    rule = {"Rule": {"DefaultRetention": default}} if default else {}
    configuration = {"ObjectLockEnabled": "Enabled", **rule}
    client.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=configuration)
    return configuration


@pytest.fixture
def locked(s3_admin):
    return new_bucket(s3_admin, ObjectLockEnabledForBucket=True)


def test_enabling(s3, s3_admin, bucket):
    with refused(403, "AccessDenied"):
        s3.create_bucket(Bucket=f"{bucket}-locked", ObjectLockEnabledForBucket=True)
    with refused(404, "404"):
        s3.head_bucket(Bucket=f"{bucket}-locked")
    with refused(404, "ObjectLockConfigurationNotFoundError"):
        s3.get_object_lock_configuration(Bucket=bucket)
    with refused(400, "InvalidRequest"):
        s3.create_multipart_upload(Bucket=bucket, Key="k", ObjectLockLegalHoldStatus="ON")
    with refused(400, "InvalidRequest"):
        s3.get_object_retention(Bucket=bucket, Key="k")
    with refused(409, "InvalidBucketState"):
        configure(s3_admin, bucket)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    with refused(403, "AccessDenied"):
        configure(s3, bucket)
    configure(s3_admin, bucket)
    expected = configure(s3, bucket, Mode="GOVERNANCE", Years=1)
    assert s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"] == expected
    with refused(409, "InvalidBucketState"):
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})


def test_the_settings_let_managers_lock_up_to_a_limit(start_s3):
    s3 = s3_client(daemon := start_s3({"s3": {"managers_may_lock": True}, "limits": {"max_retention": "40d"}}))
    key = call(daemon.client(), "POST", "/v1/keys", s3=True, level="write")
    with refused(403, "AccessDenied"):
        new_bucket(s3_client(daemon, (key["access_key_id"], key["key"])), ObjectLockEnabledForBucket=True)
    assert s3.list_buckets()["Buckets"] == []
    bucket = new_bucket(s3, ObjectLockEnabledForBucket=True)
    configure(s3, bucket, Mode="COMPLIANCE", Days=40)
    with refused(400, "InvalidRetentionPeriod"):
        configure(s3, bucket, Mode="COMPLIANCE", Days=41)
    with refused(400, "InvalidArgument"):
        s3.put_object(Bucket=bucket, Key="k", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=in_days(41))


def test_invalid_requests(s3_admin, locked):
    s3, named = s3_admin, {"Bucket": locked, "Key": "k"}
    for code, default in (
        ("MalformedXML", {"Mode": "GOVERNANCE", "Days": 1, "Years": 1}),
        ("MalformedXML", {"Mode": "governance", "Days": 1}),
        ("InvalidRetentionPeriod", {"Mode": "GOVERNANCE", "Days": 0}),
        ("InvalidRetentionPeriod", {"Mode": "GOVERNANCE", "Years": 10**9}),
    ):
        with refused(400, code):
            configure(s3, locked, **default)
    for options in (
        {"ObjectLockMode": "GOVERNANCE"},
        {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": in_days(-1)},
        {"ObjectLockMode": "other", "ObjectLockRetainUntilDate": in_days(1)},
        {"ObjectLockLegalHoldStatus": "on"},
    ):
        with refused(400, "InvalidArgument"):
            s3.put_object(**named, **options)
    with refused(404, "NoSuchKey"):
        s3.put_object_legal_hold(**named, LegalHold={"Status": "ON"})
    s3.put_object(**named)
    with refused(400, "MalformedXML"):
        s3.put_object_legal_hold(**named, LegalHold={"Status": "abc"})
    for get in (s3.get_object_retention, s3.get_object_legal_hold):
        with refused(404, "NoSuchObjectLockConfiguration"):
            get(**named)


def test_retention_and_legal_hold(s3_admin, locked):
    s3, until, named = s3_admin, in_days(2), {"Bucket": locked, "Key": "k"}
    lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": until, "ObjectLockLegalHoldStatus": "ON"}
    upload = named | {"UploadId": s3.create_multipart_upload(**named, **lock)["UploadId"]}
    parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}]
    version = named | {
        "VersionId": s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})["VersionId"]
    }
    assert s3.delete_object(**named)["DeleteMarker"]
    assert s3.head_object(**version).items() >= lock.items()
    shorter = {"Mode": "GOVERNANCE", "RetainUntilDate": in_days(1)}
    with refused(403, "AccessDenied"):
        s3.put_object_retention(**version, Retention=shorter)
    s3.put_object_retention(**version, Retention=shorter, BypassGovernanceRetention=True)
    assert s3.get_object_retention(**version)["Retention"] == shorter
    with refused(403, "AccessDenied"):
        s3.delete_object(**version, BypassGovernanceRetention=True)
    s3.put_object_legal_hold(**version, LegalHold={"Status": "OFF"})
    assert s3.get_object_legal_hold(**version)["LegalHold"] == {"Status": "OFF"}
    batch = {"Objects": [{"Key": "k", "VersionId": version["VersionId"]}]}
    assert s3.delete_objects(Bucket=locked, Delete=batch)["Errors"][0]["Code"] == "AccessDenied"
    assert "Errors" not in s3.delete_objects(Bucket=locked, Delete=batch, BypassGovernanceRetention=True)


def test_no_rest_or_webdav_request_destroys_a_locked_version(s3_admin, carol, locked):
    s3, other = s3_admin, new_bucket(s3_admin)
    files, dav = f"/v1/files/{locked}", f"/dav/{locked}"
    configure(s3, locked, Mode="COMPLIANCE", Days=1)
    s3.put_object(Bucket=other, Key="k", Body=b"other")
    assert carol.request("PUT", f"{files}/d/k", b"precious").status == 201
    head = s3.head_object(Bucket=locked, Key="d/k")
    assert head["ObjectLockMode"] == "COMPLIANCE"
    version = {"Bucket": locked, "Key": "d/k", "VersionId": head["VersionId"]}
    assert carol.request("COPY", f"{dav}/d/k", None, {"Destination": f"/dav/{other}/copy"}).status == 201
    assert "ObjectLockMode" not in s3.head_object(Bucket=other, Key="copy")
    for status, method, target, destination in (
        (409, "DELETE", f"{files}/d/k?permanent=true", None),
        (409, "DELETE", f"{files}/d?recursive=true", None),
        (409, "DELETE", dav, None),
        (409, "MOVE", dav, "/dav/elsewhere"),
        (409, "MOVE", f"{dav}/d/k", f"/dav/{other}/k"),
        (409, "MOVE", f"/dav/{other}/k", f"{dav}/d/k"),
        (409, "MOVE", f"/dav/{other}", dav),
        (409, "COPY", f"/dav/{other}", dav),
        (409, "COPY", f"/dav/{other}/k", f"{dav}/d"),
        (204, "COPY", f"/dav/{other}/k", f"{dav}/d/k"),
        (204, "DELETE", f"{dav}/d/k", None),
        (200, "DELETE", f"/v1/history/{locked}?recursive=true", None),
        (204, "DELETE", f"{dav}/d", None),
        (409, "DELETE", dav, None),
    ):
        answer = carol.request(method, target, None, {} if destination is None else {"Destination": destination})
        assert answer.status == status, (method, target, destination)
        assert s3.get_object(**version)["Body"].read() == b"precious"


@pytest.mark.parametrize("limited_by", ["key", "grant"])
def test_append_cannot_lock_a_new_object(daemon, carol, s3_admin, locked, limited_by):
    user = f"user-{locked[-8:]}"
    call(carol, "POST", "/v1/users", user=user, is_restricted=True)
    call(
        carol,
        "PATCH",
        f"/v1/grants/{locked}",
        grants={f"user:{user}": "write" if limited_by == "key" else "append"},
    )
    key = call(carol, "POST", "/v1/keys", s3=True, user=user, level="append" if limited_by == "key" else "write")
    client = s3_client(daemon, (key["access_key_id"], key["key"]))
    configure(s3_admin, locked, Mode="GOVERNANCE", Days=1)
    client.put_object(Bucket=locked, Key="plain")
    assert client.head_object(Bucket=locked, Key="plain")["ObjectLockMode"] == "GOVERNANCE"
    retention = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": in_days(3000)}
    for lock in (retention, {"ObjectLockLegalHoldStatus": "ON"}):
        with refused(403, "AccessDenied"):
            client.put_object(Bucket=locked, Key="new", **lock)
        with refused(403, "AccessDenied"):
            client.create_multipart_upload(Bucket=locked, Key="new", **lock)
        with refused(403, "AccessDenied"):
            client.copy_object(Bucket=locked, Key="new", CopySource=f"{locked}/plain", **lock)
