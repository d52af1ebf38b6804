"""What an import from S3 keeps and what it reports, as an S3 client sees it. The source is moto or MinIO."""

import json
import os
import secrets
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.acceptance.importing.conftest import LARGE, hooked, importing
from tests.support.daemon import Daemon
from tests.support.s3 import end_shared_servers, shared_server
from tests.support.s3_api import new_bucket, refused, s3_client, s3_settings

HEADERS = {
    "ContentType": "application/x-report; v=1",
    "CacheControl": "max-age=60",
    "ContentDisposition": 'attachment; filename="a.pdf"',
    "ContentEncoding": "br",
    "ContentLanguage": "de",
    "Expires": datetime(2040, 1, 2, tzinfo=UTC),
    "Metadata": {"camera": "z9", "note": "two words"},
}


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
            found[key] = {name: response.get(name) for name in (*HEADERS, "LastModified")}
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


def test_a_repeat_keeps_the_changes_of_users(move):
    move.put("f", Tagging="state=new")
    move.run()
    move.tag(move.new, "f", state="done", mine="1")
    assert "1 unchanged" in move.run().stdout
    move.tag(move.old, "f", state="old")
    assert "another tag state; use --overwrite" in move.run(status=5).stderr
    assert move.tags(move.new, "f") == {"state": "done", "mine": "1"}
    move.run("--overwrite")
    assert move.tags(move.new, "f") == {"state": "old", "mine": "1"}


def test_a_copy_by_another_tool_gets_its_attributes(move):
    move.put("f.txt", Tagging="k=v", **HEADERS)
    move.new.put_object(Bucket=move.bucket, Key="f.txt", Body=b"1")
    assert "1 updated" in move.run().stdout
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
