"""MinIO's client ``mc``, as set-up scripts and migrations use it. The alias ``new`` is an administrator's."""

import json
import random
import secrets
import shlex
from contextlib import closing

import pytest
from botocore import UNSIGNED

from tests.support.daemon import callfs
from tests.support.s3_api import RawS3, form_request, new_bucket, refused, s3_endpoint, target_of

pytestmark = pytest.mark.full

LARGE = random.Random(0).randbytes(17 << 20)
"""Larger than mc's part size."""
HEADERS = {
    "ContentType": "application/x-report",
    "CacheControl": "max-age=60",
    "ContentDisposition": 'attachment; filename="a.pdf"',
    "ContentLanguage": "de",
    "Metadata": {"camera": "z9"},
}


@pytest.fixture
def mc(mc, daemon):
    mc.alias("new", s3_endpoint(daemon), "carol", daemon.keys["carol"])
    return mc


@pytest.fixture
def bucket(s3_admin):
    return new_bucket(s3_admin)


@pytest.fixture
def anonymous(daemon):
    return RawS3(daemon, None)


@pytest.fixture
def cli(daemon):
    """Return a function that runs a file command as the administrator, and returns its output."""

    def run(*arguments):
        done = callfs(
            *arguments, environment={"CALLFS_CLIENT_URL": daemon.origin, "CALLFS_CLIENT_KEY": daemon.keys["carol"]}
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    return run


def objects(client, bucket):
    found = {}
    for listed in client.list_objects_v2(Bucket=bucket)["Contents"]:
        response = client.get_object(Bucket=bucket, Key=listed["Key"])
        found[listed["Key"]] = {name: response.get(name) for name in HEADERS} | {"Body": response["Body"].read()}
        found[listed["Key"]]["Tags"] = client.get_object_tagging(Bucket=bucket, Key=listed["Key"])["TagSet"]
    return found


def test_mirror_from_minio(mc, minio, s3_admin, bucket):
    old = minio.client()
    old.create_bucket(Bucket=bucket)
    for key, body in {"a/b/c/deep": b"1", "a.b": b"2", "empty": b"", "Grüße 中/x y+z%20&=.pdf": b"3"}.items():
        old.put_object(Bucket=bucket, Key=key, Body=body, Tagging="k=v", **HEADERS)
    (mc.directory / "large").write_bytes(LARGE)
    old.upload_file(mc.directory / "large", bucket, "a/large", ExtraArgs=HEADERS | {"Tagging": "k=v"})
    mc.alias("old", minio.endpoint, minio.access_key, minio.secret_key)
    sides = f"old/{bucket}", f"new/{bucket}"
    assert len(mc.json("diff", *sides)) == 5
    mc.json("mirror", "--preserve", *sides)
    assert mc("diff", *sides) == ""
    assert objects(s3_admin, bucket) == objects(old, bucket)
    assert [record for record in mc.json("mirror", "--preserve", *sides) if "source" in record] == []
    old.delete_object(Bucket=bucket, Key="empty")
    old.put_object(Bucket=bucket, Key="a.b", Body=b"changed", **HEADERS)
    mc.json("mirror", "--preserve", "--overwrite", "--remove", *sides)
    assert mc("diff", *sides) == ""
    assert objects(s3_admin, bucket) == objects(old, bucket)


def test_differences_that_the_guide_names(mc, minio, s3_admin, bucket):
    old = minio.client()
    old.create_bucket(Bucket=bucket)
    for key in ("back\\slash", "public"):
        etag = old.put_object(Bucket=bucket, Key=key, Body=b"1", ACL="public-read")["ETag"]
    with closing(minio.client(signature_version=UNSIGNED)) as stranger, refused(403, "AccessDenied"):
        stranger.get_object(Bucket=bucket, Key="public")
    mc.alias("old", minio.endpoint, minio.access_key, minio.secret_key)
    sides = f"old/{bucket}", f"new/{bucket}"
    assert "back\\slash" in mc.run("mirror", "--preserve", "--skip-errors", *sides).stderr
    assert mc("diff", *sides) == f"< {minio.endpoint}/{bucket}/back\\slash\n"
    assert s3_admin.head_object(Bucket=bucket, Key="public")["ETag"] == etag


def test_files(mc):
    bucket = f"new/mc-{secrets.token_hex(6)}"
    assert "ready" in mc("ready", "new")
    mc("mb", "--region", "eu-west-1", bucket)
    mc("mb", "--ignore-existing", bucket)
    (mc.directory / "large").write_bytes(LARGE)
    mc("cp", "--preserve", "--attr", "Cache-Control=no-cache;Owner=me", "--tags", "a=b", "large", f"{bucket}/d/")
    mc("pipe", f"{bucket}/piped", stdin="hello")
    mc("mv", f"{bucket}/piped", f"{bucket}/d/moved")
    mc("cp", "--recursive", f"{bucket}/d/", "back")
    assert ((mc.directory / "back/large").read_bytes(), mc("cat", f"{bucket}/d/moved")) == (LARGE, "hello")
    (found,) = mc.json("stat", f"{bucket}/d/large")
    assert found["metadata"].items() >= {"Cache-Control": "no-cache", "X-Amz-Meta-Owner": "me"}.items()
    assert mc.json("du", bucket)[0]["size"] == len(LARGE) + 5
    assert mc("find", bucket, "--tags", "a=b") == f"{bucket}/d/large\n"
    for target in (bucket, f"{bucket}/d/large"):
        mc("tag", "set", target, "team=a&state=new")
        assert mc.json("tag", "list", target)[0]["tagset"] == {"team": "a", "state": "new"}
        mc("tag", "remove", target)
    mc("rm", f"{bucket}/d/moved")
    assert [each["key"] for each in mc.json("ls", "--recursive", bucket)] == ["d/large"]
    assert mc.run("rb", bucket).returncode == 1
    mc("rb", "--force", bucket)
    assert mc.run("ls", bucket).returncode == 1


def test_versions_and_lifecycle(mc, bucket):
    target = f"new/{bucket}"
    mc("version", "enable", target)
    assert mc.json("version", "info", target)[0]["versioning"]["status"] == "Enabled"
    for text in ("first", "second"):
        mc("pipe", f"{target}/f", stdin=text)
    mc("rm", f"{target}/f")
    assert len(versions := mc.json("ls", "--versions", target)) == 3
    assert mc("cat", "--version-id", versions[-1]["versionId"], f"{target}/f") == "first"
    mc("undo", f"{target}/f")
    assert mc("cat", f"{target}/f") == "second"
    mc("ilm", "rule", "add", "--expire-days", "30", "--prefix", "tmp/", target)
    mc("ilm", "rule", "add", "--noncurrent-expire-days", "7", "--expire-delete-marker", target)
    assert len(mc.json("ilm", "rule", "ls", target)[0]["config"]["Rules"]) == 2
    mc("ilm", "rule", "rm", "--all", "--force", target)
    mc("rm", "--recursive", "--force", "--versions", target)
    mc("rb", target)


def test_share(mc, anonymous, bucket):
    (upload,) = mc.json("share", "upload", "--expire", "1h", f"new/{bucket}/f")
    _, url, *words = shlex.split(upload["share"])
    fields = dict(word.split("=", 1) for word in words if word != "-F" and not word.startswith("file="))
    assert anonymous.send("POST", target_of(url), *form_request(fields)).status == 204
    (download,) = mc.json("share", "download", "--expire", "1h", f"new/{bucket}/f")
    assert anonymous("GET", target_of(download["share"])).body == b"content"


def test_anonymous(mc, cli, anonymous, bucket):
    target = f"new/{bucket}"
    for key in ("f", "open/f"):
        mc("pipe", f"{target}/{key}", stdin="1")

    def state():
        """Return mc's view, whether ``callfs access`` shows a way in, and which of the keys are readable."""
        readable = [key for key in ("", "f", "open/f") if anonymous("GET", f"/{bucket}/{key}").status == 200]
        permission = mc.json("anonymous", "get", target)[0]["permission"]
        return permission, "anyone" in cli("access", f"/{bucket}/open/f"), readable

    private, public = ("private", False, []), ("download", True, ["", "f", "open/f"])
    assert state() == private
    mc("anonymous", "set", "download", target)
    assert state() == public
    assert mc("anonymous", "list", target) == f"{bucket}/* => readonly\n"
    cli("revoke", f"/{bucket}", "anyone")
    assert state() == private
    cli("grant", f"/{bucket}", "anyone", "read")
    assert state() == public
    mc("anonymous", "set", "none", target)
    assert state() == private

    mc("anonymous", "set", "download", f"{target}/open/")
    assert state()[1:] == (True, ["open/f"])
    mc("anonymous", "set", "none", f"{target}/open/")
    assert state() == private
    for writable in ("upload", "public"):
        refusal = mc.run("anonymous", "set", writable, target)
        assert (refusal.returncode, "presigned" in refusal.stderr, state()) == (1, True, private), refusal.stderr

    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": f"arn:aws:s3:::{bucket}/*",
    }
    (mc.directory / "policy.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    mc("anonymous", "set-json", "policy.json", target)
    assert state() == ("custom", True, ["f", "open/f"])
    mc("anonymous", "set", "none", target)
    assert state() == private
