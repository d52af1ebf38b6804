"""Lifecycle rules. A day of the shared daemon lasts one second."""

import json
import re
import sqlite3
import zlib
from contextlib import closing
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from callfs.fs.buckets.lifecycle import Filter, Lifecycle, Rule, expiry_of
from callfs.metadata.buckets.versioning import DAY
from callfs.metadata.history.periods import with_new_period
from callfs.model import ROOT_INODE, InodeType
from tests.acceptance.conftest import DaemonShare
from tests.acceptance.test_permission_levels import call
from tests.support.commands import Commands
from tests.support.daemon import Daemon, callfs
from tests.support.s3_api import new_bucket, refused, s3_client, s3_settings
from tests.support.waiting import eventually
from tests.tiers import sized

PAST, FUTURE = datetime(2020, 1, 1, tzinfo=UTC), datetime(2100, 1, 1, tzinfo=UTC)
TAG = {"Key": "kind", "Value": "log"}
ONE_DAY = {"Expiration": {"Days": 1}}


@pytest.fixture(scope="module")
def s3_share(tmp_path_factory):
    """Keep a daemon for this module only, because it scans all its buckets several times per second."""
    settings = s3_settings({"s3": {"lifecycle_day": 1}})
    with closing(DaemonShare(lambda: tmp_path_factory.mktemp("s3"), settings, workers=2)) as share:
        yield share


def set_rules(s3, bucket, *rules):
    complete = [{"ID": str(index), "Status": "Enabled", "Filter": {}} | rule for index, rule in enumerate(rules)]
    complete = [{name: value for name, value in rule.items() if value is not None} for rule in complete]
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": complete})
    return complete


def keys(s3, bucket):
    return [each["Key"] for each in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def versions(s3, bucket):
    page = s3.list_object_versions(Bucket=bucket)
    return {each["VersionId"] for each in page.get("Versions", []) + page.get("DeleteMarkers", [])}


def test_rules_are_returned_as_they_were_set(s3, s3_bob, bucket):
    sizes = {"ObjectSizeGreaterThan": 0, "ObjectSizeLessThan": 9}
    rules = set_rules(
        s3,
        bucket,
        {"Filter": None, "Prefix": "", "Expiration": {"Date": FUTURE}, "Status": "Disabled"},
        {"Filter": {"And": {"Prefix": "a", "Tags": [TAG], **sizes}}, **ONE_DAY},
        {
            "Filter": {"Tag": TAG},
            "NoncurrentVersionExpiration": {"NoncurrentDays": 2, "NewerNoncurrentVersions": 3},
        },
        {
            "Expiration": {"ExpiredObjectDeleteMarker": True},
            "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 7},
        },
    )
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == rules
    for operation in (s3_bob.get_bucket_lifecycle_configuration, s3_bob.delete_bucket_lifecycle):
        with refused(403, "AccessDenied"):
            operation(Bucket=bucket)
    s3.delete_bucket_lifecycle(Bucket=bucket)
    with refused(404, "NoSuchLifecycleConfiguration"):
        s3.get_bucket_lifecycle_configuration(Bucket=bucket)


def test_invalid_rules(s3, bucket):
    for status, code, *rules in (
        (400, "MalformedXML"),
        (400, "MalformedXML", {"Status": "enabled", **ONE_DAY}),
        (400, "MalformedXML", {"Prefix": "a", **ONE_DAY}),
        (400, "MalformedXML", {"Filter": {"Prefix": "a", "Tag": TAG}, **ONE_DAY}),
        (400, "MalformedXML", {"Expiration": {"Days": 1, "Date": PAST}}),
        (400, "InvalidArgument", {"Expiration": {"Days": 0}}),
        (400, "InvalidArgument", {"Expiration": {"Date": PAST + timedelta(hours=1)}}),
        (400, "InvalidArgument", {"ID": "x" * 256, **ONE_DAY}),
        (400, "InvalidArgument", {"ID": "a", **ONE_DAY}, {"ID": "a", **ONE_DAY}),
        (400, "InvalidArgument", {"Filter": {"Prefix": "/"}, **ONE_DAY}),
        (400, "InvalidRequest", {}),
        (400, "InvalidRequest", {"Filter": {"And": {"Tags": [TAG, TAG]}}, **ONE_DAY}),
        (400, "InvalidRequest", {"Filter": {"Tag": TAG}, "Expiration": {"ExpiredObjectDeleteMarker": True}}),
        (501, "NotImplemented", {"Transitions": [{"Days": 30, "StorageClass": "GLACIER"}]}),
    ):
        with refused(status, code):
            set_rules(s3, bucket, *rules)
    with refused(404, "NoSuchLifecycleConfiguration"):
        s3.get_bucket_lifecycle_configuration(Bucket=bucket)


def test_the_expiration_header(s3, bucket):
    set_rules(s3, bucket, {"ID": "old logs", "Filter": {"Prefix": "logs/"}, "Expiration": {"Days": 1000}})
    header = s3.put_object(Bucket=bucket, Key="logs/k")["Expiration"]
    _, date, _, rule_id, _ = header.split('"')
    assert ((parsedate_to_datetime(date) - datetime.now(UTC)).days, rule_id) == (1000, "old logs")
    assert date.endswith("00:00:00 GMT")
    for operation in (s3.head_object, s3.get_object):
        assert operation(Bucket=bucket, Key="logs/k")["Expiration"] == header
    assert "Expiration" not in s3.put_object(Bucket=bucket, Key="k")


def test_the_keys_of_directories_expire_unless_they_have_settings(s3, alice, bucket):
    for key in ("cam/day1/", "cam/day1/a.mp4", "cam/empty/", "cam/private/", "cam/shared/", "cam/new/", "kept/"):
        s3.put_object(Bucket=bucket, Key=key)
    s3.put_object(Bucket=bucket, Key="mixed/", Tagging="kind=log")
    s3.put_object(Bucket=bucket, Key="mixed/kept")
    alice.stored(alice.made(f"/{bucket}/cam/made") + "/b.mp4")
    assert alice.patch(f"/{bucket}/cam/new", destination=f"/{bucket}/cam/renamed").status == 200
    assert alice.patch(f"/{bucket}/cam/private", mode="0700").status == 200
    call(alice, "PATCH", f"/v1/grants/{bucket}/cam/shared", grants={"user:bob": "read"})
    later = {"Filter": {"Prefix": "kept/"}, "Expiration": {"Days": 1000}}
    set_rules(s3, bucket, {"Filter": {"Prefix": "cam/"}, **ONE_DAY}, {"Filter": {"Tag": TAG}, **ONE_DAY}, later)
    eventually(lambda: keys(s3, bucket) == ["cam/private/", "cam/shared/", "kept/", "mixed/kept"])
    eventually(lambda: "Expiration" in s3.head_object(Bucket=bucket, Key="kept/"))
    assert "Expiration" not in s3.head_object(Bucket=bucket, Key="cam/shared/")


def test_a_prefix_loses_its_leading_slashes_as_keys_do(s3, bucket):
    for key in ("/cam/a.mp4", "/kept"):
        s3.put_object(Bucket=bucket, Key=key)
    s3.create_multipart_upload(Bucket=bucket, Key="/cam/b.mp4")
    aborts = {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}}
    rules = set_rules(s3, bucket, {"Filter": {"Prefix": "/cam/"}, **ONE_DAY, **aborts})
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == rules
    eventually(lambda: keys(s3, bucket) == ["kept"] and "Uploads" not in s3.list_multipart_uploads(Bucket=bucket))
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    policy = {"Version": "2012-10-17", "Statement": [statement | {"Resource": f"arn:aws:s3:::{bucket}//cam/*"}]}
    with refused(400, "MalformedPolicy"):
        s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))


def test_a_stored_prefix_with_a_slash_does_not_start_to_match_by_accident(tmp_path):
    with closing(Daemon(tmp_path, s3_settings())) as node:
        node.start()
        with closing(s3_client(node)) as s3:
            bucket = new_bucket(s3)
            set_rules(s3, bucket, {"Filter": {"Prefix": "cam/"}, **ONE_DAY})
            with closing(sqlite3.connect(node.database)) as database, database:
                query = "SELECT key, value FROM records WHERE key LIKE 'bucket/%lifecycle%'"
                ((key, value),) = database.execute(query)
                stored = Lifecycle.decode(msgpack.decode(value))
                stored = replace(stored, rules=(replace(stored.rules[0], filter=Filter(prefix="/cam/")),))
                value = msgpack.encode(zlib.compress(msgpack.encode(stored)))
                database.execute("UPDATE records SET value = ? WHERE key = ?", (value, key))
            (idle,) = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
            other = {"Filter": {"Prefix": "/logs/"}, **ONE_DAY}
            with refused(400, "InvalidArgument"):
                set_rules(s3, bucket, idle, other)
            set_rules(s3, bucket, idle | {"Filter": {"Prefix": "cam/"}}, other)
            set_rules(s3, bucket, other)


def test_only_matching_objects_and_uploads_expire(s3, alice, bucket):
    kept = {"disabled/k": b"", "future/k": b"", "sized/large": b"xxx", "sized/small": b"x", "untagged": b""}
    for key, body in (kept | {"dated/k": b"", "days/d/k": b"", "sized/medium": b"xx"}).items():
        s3.put_object(Bucket=bucket, Key=key, Body=body)
        s3.create_multipart_upload(Bucket=bucket, Key=key)
    s3.put_object(Bucket=bucket, Key="z", Tagging="kind=log")
    backdated = {"X-CallFS-MTime": "2001-01-01T00:00:00Z"}
    assert alice.request("PUT", f"/v1/files/{bucket}/young/k", b"", backdated).status == 201
    set_rules(
        s3,
        bucket,
        {"Filter": {"Prefix": "dated/"}, "Expiration": {"Date": PAST}},
        {"Filter": {"Prefix": "days/"}, **ONE_DAY},
        {"Filter": {"Prefix": "disabled/"}, "Status": "Disabled", **ONE_DAY},
        {"Filter": {"Prefix": "future/"}, "Expiration": {"Date": FUTURE}},
        {"Filter": {"And": {"Prefix": "sized/", "ObjectSizeGreaterThan": 1, "ObjectSizeLessThan": 3}}, **ONE_DAY},
        {"Filter": {"Prefix": "young/"}, "Expiration": {"Days": 1000}},
        {"Filter": {"Tag": TAG}, **ONE_DAY},
        {"Filter": {"Prefix": "sized/"}, "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}},
    )
    eventually(
        lambda: "z" not in keys(s3, bucket) and len(s3.list_multipart_uploads(Bucket=bucket)["Uploads"]) <= 5
    )
    assert keys(s3, bucket) == [*kept, "young/k"]
    assert not any(each["Key"].startswith("sized/") for each in s3.list_multipart_uploads(Bucket=bucket)["Uploads"])


def test_versions_and_markers_expire_unless_they_are_locked(s3_admin):
    s3, bucket = s3_admin, new_bucket(s3_admin, ObjectLockEnabledForBucket=True)

    def put(key, **options):
        return s3.put_object(Bucket=bucket, Key=key, **options)["VersionId"]

    kept = {put("held", ObjectLockLegalHoldStatus="ON"), s3.delete_object(Bucket=bucket, Key="held")["VersionId"]}
    kept |= set([put("newest") for _ in range(5)][-3:])
    put("gone/k")
    put("marked")
    s3.delete_object(Bucket=bucket, Key="marked")
    noncurrent = {"NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    lone = {"Expiration": {"ExpiredObjectDeleteMarker": True}}
    set_rules(
        s3,
        bucket,
        {"Filter": {"Prefix": "gone/"}, **ONE_DAY, **noncurrent},
        *({"Filter": {"Prefix": prefix}, **lone, **noncurrent} for prefix in ("held", "marked")),
        {
            "Filter": {"Prefix": "new"},
            "NoncurrentVersionExpiration": {"NoncurrentDays": 1, "NewerNoncurrentVersions": 2},
        },
    )
    eventually(lambda: len(versions(s3, bucket)) <= len(kept))
    assert versions(s3, bucket) == kept


def test_rules_apply_with_the_current_permissions_of_their_user(daemon, s3, s3_bob, alice, bucket):
    call(alice, "PATCH", f"/v1/grants/{bucket}", grants={"user:bob": "manage"})
    set_rules(s3_bob, bucket, {"Expiration": {"Date": PAST}})
    call(alice, "PATCH", f"/v1/grants/{bucket}", grants={"user:bob": "read"})
    s3.put_object(Bucket=bucket, Key="k")
    eventually(lambda: any(each.get("path") == f"/{bucket}" and each.get("refused") for each in daemon.events()))
    assert keys(s3, bucket) == ["k"]
    s3.delete_bucket_lifecycle(Bucket=bucket)


def test_the_rules_of_a_removed_user_are_not_applied(daemon, s3, alice, carol, bucket):
    name = f"user-{bucket[-8:]}"
    call(carol, "POST", "/v1/users", user=name)
    call(alice, "PATCH", f"/v1/grants/{bucket}", grants={f"user:{name}": "manage"})
    key = call(carol, "POST", "/v1/keys", s3=True, user=name, level="manage")
    set_rules(s3_client(daemon, (key["access_key_id"], key["key"])), bucket, {"Expiration": {"Date": PAST}})
    assert carol.request("DELETE", f"/v1/users/{name}").status in (200, 204)
    s3.put_object(Bucket=bucket, Key="k")
    denied = ("lifecycle_denied", f"/{bucket}")
    eventually(lambda: any((each.get("event"), each.get("path")) == denied for each in daemon.events()))
    assert keys(s3, bucket) == ["k"]
    s3.delete_bucket_lifecycle(Bucket=bucket)


def show_policy(daemon, path):
    return callfs("policy", "show", path, "-c", str(daemon.config_path)).stdout


def test_rules_stop_when_their_key_is_revoked(daemon, s3, alice, bucket):
    key = call(alice, "POST", "/v1/keys", s3=True, level="manage", path=f"/{bucket}")
    set_rules(s3_client(daemon, (key["access_key_id"], key["key"])), bucket, {"Expiration": {"Date": PAST}})
    s3.put_object(Bucket=bucket, Key="before")
    eventually(lambda: not keys(s3, bucket))
    assert alice.request("DELETE", f"/v1/keys/{key['id']}").status == 204
    s3.put_object(Bucket=bucket, Key="after")
    denied = ("lifecycle_denied", f"/{bucket}")
    eventually(lambda: any((each.get("event"), each.get("path")) == denied for each in daemon.events()))
    assert keys(s3, bucket) == ["after"]
    assert "*: expire on 2020-01-01 (stopped" in show_policy(daemon, f"/{bucket}")
    s3.delete_bucket_lifecycle(Bucket=bucket)


def test_the_policy_shows_versioning_and_the_rules_that_affect_a_directory(daemon, s3, alice, bucket):
    assert "s3-lifecycle" not in show_policy(daemon, f"/{bucket}")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    set_rules(s3, bucket, {"Filter": {"Prefix": "logs/"}, "Expiration": {"Days": 900}})
    logs, other = (show_policy(daemon, alice.made(f"/{bucket}/{name}")) for name in ("logs", "log"))
    assert re.search(rf"s3-lifecycle +logs/\*: expire after 900d \(as alice\) +/{bucket}\n", logs)
    assert re.search(rf"s3-versioning +enabled +/{bucket}\n", other)
    assert "s3-lifecycle" not in other


def test_many_versions_are_listed_and_expired(s3, alice, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    count = sized(120, 1200)
    for number in range(count):
        assert alice.request("PUT", f"/v1/files/{bucket}/{number % 7}/{number % 3}", b"x").status < 300
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket)
    assert len({each["VersionId"] for page in pages for each in page["Versions"]}) == count
    assert len(s3.list_object_versions(Bucket=bucket, Delimiter="/")["CommonPrefixes"]) == 7
    set_rules(s3, bucket, {"Expiration": {"Date": PAST}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}})
    eventually(lambda: not s3.list_object_versions(Bucket=bucket, MaxKeys=1)["IsTruncated"], within_seconds=60)
    eventually(lambda: not versions(s3, bucket))
    s3.delete_bucket(Bucket=bucket)


def test_the_age_restarts_with_a_copy_or_a_restore():
    """The shared daemon's day is too short to observe an object that does not expire."""
    file = Commands().create("/b/key")
    old = replace(ROOT_INODE, type=InodeType.FILE, blob=file.blob, created_at=file.at, mtime=file.at, ctime=file.at)
    rules, later = [Rule(id="", is_enabled=True, filter=Filter(), days=30)], file.at + 29 * DAY
    copied, restored = replace(old, mtime=later, ctime=later), with_new_period(old, file.at + 1, later)
    backdated = replace(old, mtime=0, ctime=later)
    days = [(expiry_of(rules, "key", each)[0] - file.at) // DAY for each in (old, backdated, copied, restored)]
    assert days == [30, 30, 59, 59]
