"""``LastModified`` is when content reached its key, whatever date its file has."""

import os
import shutil
import sys
import time
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime

import pytest

from callfs.client import Client
from tests.acceptance.s3_api.test_clients import Shell
from tests.support.minio import program
from tests.support.s3_api import new_bucket, refused, s3_endpoint
from tests.support.waiting import eventually

OLD = 1_500_000_000
BACKDATED = {"X-CallFS-Set-MTime": "2017-07-14T02:40:00.25Z"}


def next_second():
    """Wait for the start of a second, because S3 has no finer times, and return it."""
    start = int(time.time()) + 1
    eventually(lambda: time.time() > start + 0.01)
    return datetime.fromtimestamp(start, UTC)


def write(client, path, content=b"content", headers=BACKDATED):
    assert client.put(path, content, headers=headers).status in (200, 201)


def times(s3, bucket):
    """Return the time of each key, on which all requests must agree."""
    listed = {each["Key"]: each["LastModified"] for each in s3.list_objects_v2(Bucket=bucket)["Contents"]}
    versions = s3.list_object_versions(Bucket=bucket)["Versions"]
    assert {each["Key"]: each["LastModified"] for each in versions if each["IsLatest"]} == listed
    pages = s3.get_paginator("list_objects").paginate(Bucket=bucket, PaginationConfig={"PageSize": 1})
    assert {each["Key"]: each["LastModified"] for page in pages for each in page["Contents"]} == listed
    for key, at in listed.items():
        where = {"Bucket": bucket, "Key": key}
        for read in (s3.head_object, s3.get_object, s3.get_object):  # a repeated read takes the short path
            assert read(**where)["LastModified"] == at, key
        assert s3.get_object_attributes(**where, ObjectAttributes=["ETag"])["LastModified"] == at
    for each in versions:
        found = s3.head_object(Bucket=bucket, Key=each["Key"], VersionId=each["VersionId"])
        assert found["LastModified"] == each["LastModified"]
    return listed


@pytest.fixture
def files(daemon, bucket):
    """Return Alice's client. Her bucket keeps deletions and overwrites."""
    with Client(daemon.origin, daemon.keys["alice"]) as client:
        client.set_policy(f"/{bucket}", history={"keep": 86_400, "overwrites": True})
        yield client


def test_writes_restores_and_moves_set_the_time(s3, alice, files, bucket):
    for key in ("same", "tagged", "rewritten", "reverted", "undeleted", "file", "from/d/f", "tree/d/f", "copy"):
        write(alice, f"/{bucket}/{key}")
    write(alice, f"/{bucket}/reverted", b"changed")
    files.remove(f"/{bucket}/undeleted")
    files.remove(f"/{bucket}/tree", recursive=True)
    assert min(times(s3, bucket).values()) > datetime.now(UTC) - timedelta(minutes=10)
    start = next_second()
    s3.put_object_tagging(Bucket=bucket, Key="tagged", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    write(alice, f"/{bucket}/rewritten", b"changed")
    files.restore(f"/{bucket}/reverted", overwrite=True)
    files.restore(f"/{bucket}/undeleted")
    files.restore(f"/{bucket}/tree")
    files.move(f"/{bucket}/file", f"/{bucket}/moved")
    files.move(f"/{bucket}/from", f"/{bucket}/to")
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/same")
    found = times(s3, bucket)
    assert {key for key, at in found.items() if at < start} == {"same", "tagged"}
    assert len(found) == 9
    for key in found:
        assert s3.head_object(Bucket=bucket, Key=key)["Metadata"] == {"mtime": str(OLD)}
    assert alice.head(f"/{bucket}/to/d/f")["Last-Modified"] == "Fri, 14 Jul 2017 02:40:00 GMT"


def test_conditions_follow_the_move_of_a_bucket_without_history(s3_admin, carol):
    s3, admin, staging = s3_admin, carol, new_bucket(s3_admin)
    where = {"Bucket": "site-now", "Key": "d/f"}
    s3.put_object(Bucket=staging, Key="d/f", Body=b"content")
    before = times(s3, staging)["d/f"]
    start = next_second()
    assert admin.patch(f"/{staging}", destination="/site-now").status == 200
    after = times(s3, "site-now")["d/f"]
    assert after >= start
    assert s3.get_object(**where, IfModifiedSince=before)["Metadata"] == {"mtime": str(int(before.timestamp()))}
    with refused(304, "304"):
        s3.head_object(**where, IfModifiedSince=after)
    with refused(412, "PreconditionFailed"):
        s3.copy_object(Bucket="site-now", Key="copy", CopySource="site-now/d/f", CopySourceIfUnmodifiedSince=before)
    with refused(412, "PreconditionFailed"):
        s3.delete_object(**where, IfMatchLastModifiedTime=before)
    assert admin.patch("/site-now/d", destination="/site-now/e").status == 200
    s3.delete_object(Bucket="site-now", Key="e/f", IfMatchLastModifiedTime=times(s3, "site-now")["e/f"])
    assert admin.names("/site-now") == [], "a moved parent was not pruned"


def test_a_range_resumes_by_the_time_of_the_object(s3, raw, alice, bucket):
    write(alice, f"/{bucket}/f")
    own = datetime.fromtimestamp(OLD, UTC)
    for date, status in ((times(s3, bucket)["f"].astimezone(UTC), 206), (own, 200)):
        headers = {"Range": "bytes=1-", "If-Range": format_datetime(date, usegmt=True)}
        assert raw("GET", f"/{bucket}/f", None, headers).status == status


def test_a_stored_date_is_returned_unchanged(s3, files, bucket):
    s3.put_object(Bucket=bucket, Key="a", Metadata={"mtime": "1000.123456789"})
    files.change(f"/{bucket}/a", mtime=datetime.fromtimestamp(OLD, UTC))
    s3.put_object(Bucket=bucket, Key="b")
    assert s3.head_object(Bucket=bucket, Key="a")["Metadata"] == {"mtime": "1000.123456789"}
    assert s3.head_object(Bucket=bucket, Key="b")["Metadata"] == {}


def test_versions_keep_their_times(s3, alice, files, bucket):
    write(alice, f"/{bucket}/draft")
    start = next_second()
    files.move(f"/{bucket}/draft", f"/{bucket}/f")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    write(alice, f"/{bucket}/f", b"second")
    second = times(s3, bucket)["f"]
    deleted_at = next_second()
    marker = s3.delete_object(Bucket=bucket, Key="f")["VersionId"]
    page = s3.list_object_versions(Bucket=bucket)
    assert start <= page["Versions"][1]["LastModified"] <= page["Versions"][0]["LastModified"] == second
    assert page["DeleteMarkers"][0]["LastModified"] >= deleted_at
    s3.delete_object(Bucket=bucket, Key="f", VersionId=marker)
    assert times(s3, bucket) == {"f": second}


RCLONE = 'rclone -q config create s3 s3 provider=Other env_auth=true endpoint="$S3_ENDPOINT" >/dev/null\n'


def run(tool, command, shell, mc):
    """Run a command of an S3 client in the shell's home."""
    if tool == "mc":
        mc.alias("s3", s3_endpoint(shell.daemon), "alice", shell.daemon.keys["alice"])
        setup = f"export MC_CONFIG_DIR={mc.environment['MC_CONFIG_DIR']} MC_UPDATE=off\n"
        return shell.run(setup + program("mc") + command.removeprefix("mc"))
    if tool == "s5cmd":
        path = shutil.which(tool, path=os.pathsep.join([f"{sys.prefix}/s5cmd/bin", *os.get_exec_path()]))
        assert path, f"s5cmd is missing: install it with 'etc/dev/require-s5cmd {sys.prefix}'"
        return shell.run(path + command.removeprefix(tool))
    return shell.run(RCLONE * (tool == "rclone") + command, needs=tool)


@pytest.mark.full
@pytest.mark.parametrize("tool", ["rclone", "mc"])
def test_a_restore_to_a_time_returns_the_good_version(tool, daemon, s3, alice, bucket, mc, tmp_path):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    write(alice, f"/{bucket}/plan.txt", b"good", {})
    at = next_second().strftime("%Y-%m-%dT%H:%M:%SZ")
    next_second()
    write(alice, f"/{bucket}/plan.txt", b"damaged")
    commands = {
        "rclone": f"rclone copy --s3-version-at {at} s3:{bucket} .",
        "mc": f"mc cp --rewind {at} s3/{bucket}/plan.txt plan.txt",
    }
    run(tool, commands[tool], Shell(daemon, tmp_path), mc)
    assert (tmp_path / "plan.txt").read_bytes() == b"good"
