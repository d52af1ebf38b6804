"""What an import from S3 keeps and what it reports, as an S3 client sees it. The source is moto or MinIO."""

import json
import os
import secrets
import signal
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.acceptance.importing.conftest import LARGE, client_of, hooked, importing
from tests.acceptance.test_changes import requests_in_flight
from tests.support.daemon import Daemon
from tests.support.s3 import end_shared_servers, shared_server
from tests.support.s3_api import new_bucket, refused, s3_client, s3_settings
from tests.support.waiting import eventually

HEADERS = {
    "ContentType": "application/x-report; v=1",
    "CacheControl": "max-age=60",
    "ContentDisposition": 'attachment; filename="a.pdf"',
    "ContentEncoding": "br",
    "ContentLanguage": "de",
    "Expires": datetime(2040, 1, 2, tzinfo=UTC),
    "Metadata": {"camera": "z9", "note": "two words"},
}
RELEASED_MARKS = "import callfs.cli.importing.attributes as module; module.marked_version = lambda *_: ''"
"""Makes the command write the marks of 8672942f, which have no digest."""
KILLED_MIDWAY = """
from callfs.cli.importing.bucket import BucketSource
def open_or_die(source, file, original=BucketSource.open):
    if file.path == "5/33":
        os.kill(os.getpid(), signal.SIGKILL)
    return original(source, file)
BucketSource.open = open_or_die"""
CONCURRENT_BATCHES = """
from callfs.cli.importing import plan
original = plan.plan_directory
plan.plan_directory = lambda path, existing, *rest: original(path, None, *rest)"""
"""Makes each batch create its directories, as it does if it has looked for them before another one created them."""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with closing(Daemon(tmp_path_factory.mktemp("node"), s3_settings())) as daemon:
        yield daemon.start()


@pytest.fixture(scope="module", params=["moto", pytest.param("minio", marks=pytest.mark.full)])
def server(request, needs_moto):
    yield shared_server(own=True) if request.param == "moto" else request.getfixturevalue("minio")
    end_shared_servers()


@dataclass
class Move:
    """A bucket of the same name on the old server and on the node."""

    node: Daemon
    server: Any
    old: Any
    new: Any
    bucket: str

    def put(self, key, body=b"1", **options):
        self.old.put_object(Bucket=self.bucket, Key=key, Body=body, **options)

    def tag(self, client, key, **tags):
        tag_set = [{"Key": name, "Value": value} for name, value in tags.items()]
        client.put_object_tagging(Bucket=self.bucket, Key=key, Tagging={"TagSet": tag_set})

    def run(self, *options, prefix="", **more):
        aws = {
            "AWS_ENDPOINT_URL": self.server.endpoint,
            "AWS_ACCESS_KEY_ID": self.server.access_key,
            "AWS_SECRET_ACCESS_KEY": self.server.secret_key,
        }
        path = f"/{self.bucket}{prefix}"
        return importing(self.node, *options, f"s3:/{path}", path, **more, **aws)

    def tags(self, client, key):
        return {
            tag["Key"]: tag["Value"] for tag in client.get_object_tagging(Bucket=self.bucket, Key=key)["TagSet"]
        }

    def objects(self, client):
        """Return everything that an import must keep."""
        found = {}
        for listed in client.list_objects_v2(Bucket=self.bucket).get("Contents", ()):
            response = client.get_object(Bucket=self.bucket, Key=(key := listed["Key"]))
            # An imported object has the time of the import, and that of its source as the file's own date.
            date = int(response["Metadata"].pop("mtime", response["LastModified"].timestamp()))
            found[key] = {name: response.get(name) for name in HEADERS} | {"Date": date}
            found[key] |= {"Body": response["Body"].read(), "Tags": self.tags(client, key)}
        return found

    def check(self):
        assert self.objects(self.new) == self.objects(self.old)


@pytest.fixture
def move(node, server):
    with closing(server.client()) as old, closing(s3_client(node)) as new:
        bucket = new_bucket(new)
        old.create_bucket(Bucket=bucket)
        yield Move(node, server, old, new, bucket)


def test_a_client_sees_the_same_objects(move):
    move.put("a/b/small ü+%.txt", Tagging="k=v&a%2Fb=c%20d", **HEADERS)
    move.put("a/large", os.urandom(LARGE), Tagging="k=", **HEADERS)
    move.put("download.html", b"", ContentType="application/octet-stream")
    move.put("odd.txt", ContentType="undefined")
    move.put("hollow/", b"", ContentType="application/x-directory")
    move.put("marked/", b"", ContentType="httpd/unix-directory", Metadata={"uid": "7"})
    move.put("marked/f", ContentType="a/b")
    assert move.run().stderr == ""
    move.check()
    assert move.run().stdout.endswith("; 5 unchanged.\n")
    move.check()


def test_a_prefix_that_several_batches_create_does_not_become_a_key(move):
    for key in ("a/large", "a/b/large", "marked/large"):
        move.put(key, os.urandom(LARGE), ContentType="a/b")
    move.put("marked/", b"", ContentType="a/b")
    move.run("--jobs", "1", program=hooked(CONCURRENT_BATCHES))
    move.check()


@pytest.mark.parametrize("options", [(), ("--checksum",)])
def test_a_repeat_brings_changed_attributes(move, options):
    move.new.put_bucket_versioning(Bucket=move.bucket, VersioningConfiguration={"Status": "Enabled"})
    for key in ("retagged", "untagged", "rewritten", "same"):
        move.put(key, Tagging="k=v&gone=soon", **HEADERS)
    move.run()
    before = move.objects(move.new)
    move.tag(move.old, "retagged", k="w")
    move.old.delete_object_tagging(Bucket=move.bucket, Key="untagged")
    move.put("rewritten", ContentType="x/y", Metadata={"other": "1"})
    assert move.run("--dry-run", *options).stdout.count("would update the attributes of") == 3
    assert move.objects(move.new) == before
    assert move.run(*options).stdout.endswith(f"0 files (0 B) to /{move.bucket}; 3 updated; 1 unchanged.\n")
    move.check()


@pytest.mark.parametrize("key", ["f", "d/"])
def test_a_repeat_keeps_the_changes_of_users(move, key):
    move.put(key, b"", Tagging="state=new&unwanted=1", ContentType="a/b")
    move.run()
    move.tag(move.new, key, state="done", mine="1")
    done = move.run()
    assert ("updated" in done.stdout, done.stderr) == (False, "")
    move.tag(move.old, key, state="old", unwanted="1")
    assert "tag mine, tag state, tag unwanted; use --overwrite" in move.run(status=5).stderr
    assert move.tags(move.new, key) == {"state": "done", "mine": "1"}
    assert "1 updated" in move.run("--overwrite").stdout
    move.check()
    move.tag(move.new, key, mine="2")
    move.run("--overwrite")
    move.check()


@pytest.mark.parametrize("key", ["f", "d/"])
def test_a_removal_that_meets_the_change_of_a_user_is_reported(move, key):
    move.put(key, b"", Tagging="gone=soon", CacheControl="no-cache", ContentType="a/b")
    move.run()
    move.tag(move.new, key, gone="soon", mine="1")
    move.put(key, b"", ContentType="a/b")
    for options in (("--dry-run",), (), ()):
        assert "cache-control, tag gone, tag mine; use --overwrite" in move.run(*options, status=5).stderr
    move.run("--overwrite")
    move.check()


def test_additions_on_both_sides_are_merged(move):
    move.put("f", Tagging="k=v")
    move.run()
    move.tag(move.new, "f", k="v", mine="1")
    move.tag(move.old, "f", k="v", theirs="2")
    for summary in ("1 updated", "1 unchanged"):
        assert summary in move.run().stdout
        assert move.tags(move.new, "f") == {"k": "v", "mine": "1", "theirs": "2"}


def test_a_repeat_keeps_the_attributes_of_copies_without_a_digest(move):
    for key in ("changed", "deleted", "same"):
        move.put(key, Tagging="k=v", ContentType="a/b")
    move.run(program=hooked(RELEASED_MARKS))
    move.tag(move.new, "changed", k="mine")
    move.new.delete_object_tagging(Bucket=move.bucket, Key="deleted")
    before = move.objects(move.new)
    for _ in range(2):
        done = move.run()
        assert done.stdout.endswith("; 3 unchanged.\n")
        assert f"kept the attributes of 2 copies, such as /{move.bucket}/changed," in done.stderr
        assert move.objects(move.new) == before
    move.tag(move.old, "same", k="w")
    assert "1 updated" in move.run().stdout
    assert move.run("--overwrite").stderr == ""
    move.check()


def test_a_repeat_brings_the_changes_of_a_marker(move):
    move.put("d/", b"", Tagging="gone=soon", Metadata={"uid": "7"}, ContentType="a/b")
    assert "updated" not in move.run().stdout
    move.put("d/", b"", Metadata={"uid": "8"}, ContentType="a/b")
    assert f"would update the attributes of /{move.bucket}/d/\n" in move.run("--dry-run").stdout
    assert move.tags(move.new, "d/") == {"gone": "soon"}
    assert move.run().stdout.endswith("; 1 updated.\n")
    move.check()


def test_a_marker_that_no_import_created(move):
    move.put("d/", b"", Metadata={"uid": "7"}, ContentType="a/b")
    move.new.put_object(Bucket=move.bucket, Key="d/", Metadata={"uid": "8"})
    assert "metadata uid; use --overwrite" in move.run(status=5).stderr
    assert move.new.head_object(Bucket=move.bucket, Key="d/")["Metadata"] == {"uid": "8"}
    assert "1 updated" in move.run("--overwrite").stdout
    move.check()


def test_an_uploader_can_repeat_an_imported_marker(move):
    move.put("d/", b"", ContentType="httpd/unix-directory")
    move.run()
    with client_of(move.node) as admin:
        admin.set_grants(f"/{move.bucket}", {"user:bob": "append"})
    with closing(s3_client(move.node, "bob")) as bob:
        bob.put_object(Bucket=move.bucket, Key="d/", ContentType="httpd/unix-directory")
        with refused(403, "AccessDenied"):
            bob.put_object(Bucket=move.bucket, Key="d/", ContentType="a/b")


def test_a_killed_import_is_completed_by_a_repeat(move):
    for number in range(48):
        key, body = f"{number // 6}/{number}", os.urandom(LARGE if number % 16 == 0 else 10)
        move.put(key, body, Tagging=f"n={number}", **HEADERS | {"Metadata": {"n": str(number)}})
        if number % 12 == 0:
            move.put(f"{number // 6}/", b"", Tagging="k=v", Metadata={"n": str(number)}, ContentType="a/b")
    move.run("--jobs", "1", status=-signal.SIGKILL, program=hooked(KILLED_MIDWAY))
    eventually(lambda: requests_in_flight(move.node) == 0, what="the end of the killed command's requests")
    assert 0 < len([key for key in move.objects(move.new) if not key.endswith("/")]) < 48
    assert move.run().stderr == ""
    move.check()
    assert move.run().stdout.endswith("; 48 unchanged.\n")


def test_a_copy_by_another_tool_gets_its_attributes(move):
    move.put("f.txt", Tagging="k=v", **HEADERS)
    move.new.put_object(Bucket=move.bucket, Key="f.txt", Body=b"1")
    assert "1 updated" in move.run().stdout
    move.check()
    move.old.delete_object_tagging(Bucket=move.bucket, Key="f.txt")
    assert "kept the attributes of 1 copy" in move.run().stderr
    move.run("--overwrite")
    move.check()


def test_a_new_attribute_that_cannot_be_stored_is_an_error(move):
    move.put("f")
    move.run()
    move.put("f", Metadata={f"key{number}": "v" for number in range(40)})
    for _ in range(2):
        assert "imported without its metadata" in move.run(status=1).stderr


def test_settings_and_history_are_reported_and_nothing_is_published(move):
    old, bucket = move.old, {"Bucket": move.bucket}
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    policy = {"Version": "2012-10-17", "Statement": [statement | {"Resource": f"arn:aws:s3:::{move.bucket}/*"}]}
    rule = {"ID": "r", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 1}}
    old.put_bucket_policy(**bucket, Policy=json.dumps(policy))
    old.put_bucket_lifecycle_configuration(**bucket, LifecycleConfiguration={"Rules": [rule]})
    old.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Enabled"})
    old.put_bucket_tagging(**bucket, Tagging={"TagSet": [{"Key": "team", "Value": "a"}]})
    for key in ("d/f", "d/f", "d/f", "d/f2", "d/gone", "skip/f", "skip/f"):
        move.put(key)
    old.delete_object(**bucket, Key="d/gone")
    settings = "callfs import: not imported: the bucket's policy, lifecycle rules, versioning, tags"
    for options, prefix, history in (
        (("--dry-run",), "", "4 old versions and 1 delete marker"),
        (("--exclude", "skip/"), "", "3 old versions and 1 delete marker"),
        ((), "/d/f", "2 old versions"),
        ((), "/skip", "1 old version"),
    ):
        notes = move.run(*options, prefix=prefix).stderr.splitlines()
        assert notes == [f"callfs import: not imported: {history}", settings]
    with closing(s3_client(move.node, None)) as anonymous, refused(403, "AccessDenied"):
        anonymous.get_object(**bucket, Key="d/f")


def test_locks_are_reported(move):
    move.bucket = f"locked-{secrets.token_hex(4)}"
    move.old.create_bucket(Bucket=move.bucket, ObjectLockEnabledForBucket=True)
    until = datetime.now(UTC) + timedelta(days=1)
    move.put("kept", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=until)
    move.put("held", ObjectLockLegalHoldStatus="ON")
    for options in (("--dry-run",), (), ()):
        assert move.run(*options).stderr.replace("callfs import: not imported: ", "").splitlines() == [
            "the bucket's versioning, object lock",
            f"the legal holds of objects such as s3://{move.bucket}/held",
            f"the retention periods of objects such as s3://{move.bucket}/kept",
        ]


@pytest.mark.parametrize("server", ["moto"], indirect=True)
def test_features_that_minio_lacks_are_reported(move):
    rule = {"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}
    move.old.put_bucket_cors(Bucket=move.bucket, CORSConfiguration={"CORSRules": [rule]})
    move.old.put_bucket_acl(Bucket=move.bucket, ACL="public-read")
    move.put("public", ACL="public-read")
    move.put("secret", ServerSideEncryption="AES256")
    assert move.run().stderr.replace("callfs import: not imported: ", "").splitlines() == [
        "the bucket's ACL, CORS rules",
        f"the ACLs of objects such as s3://{move.bucket}/public",
        f"the server-side encryption of objects such as s3://{move.bucket}/secret",
    ]
    with closing(s3_client(move.node, None)) as anonymous, refused(403, "AccessDenied"):
        anonymous.get_object(Bucket=move.bucket, Key="public")
    move.put("first", ACL="private")
    sampling = hooked("import callfs.cli.importing.bucket_report as report; report.MAX_CHECKED_ACLS = 1")
    assert "could not be checked: the ACLs of further objects" in move.run(program=sampling).stderr
