"""``callfs serve`` with a root user and buckets, and what happens when it is repeated."""

import base64
import re
import signal
import socket
import sys
from contextlib import closing

import pytest

from tests.acceptance.s3_api.test_public_reads import document, statement
from tests.support.http import Client
from tests.support.s3_api import RawS3, error_of, refused, s3_address, s3_client, target_of
from tests.support.served import PASSWORD, Served
from tests.support.waiting import eventually

OTHER_PASSWORD = "another-password-0123"
BUCKETS = ("--bucket", "uploads", "--bucket", "assets:public")
PREFLIGHT = {"Origin": "https://app.example.org", "Access-Control-Request-Method": "PUT"}
KILLED_AFTER_A_CREATION = """
import itertools, os, signal
from callfs.cli import main
from callfs.fs.buckets.service import Buckets

async def create(*arguments, original=Buckets.create, counter=itertools.count(1), **options):
    await original(*arguments, **options)
    if next(counter) == {commits}:
        os.kill(os.getpid(), signal.SIGKILL)

Buckets.create = create
main()
"""
KILLED_AT_THE_FIRST_SYNC = """
import os, signal
from callfs.cli import main

os.fsync = lambda descriptor: os.kill(os.getpid(), signal.SIGKILL)
main()
"""


@pytest.fixture
def node(tmp_path):
    with closing(Served(tmp_path, *BUCKETS)) as node:
        yield node


def bucket_names(node, signer="app"):
    with closing(s3_client(node, signer)) as s3:
        return [each["Name"] for each in s3.list_buckets()["Buckets"]]


def is_public(node, bucket):
    assert RawS3(node, "app")("PUT", f"/{bucket}/probe", b"content").status == 200
    status = RawS3(node, None)("GET", f"/{bucket}/probe").status
    assert status in (200, 403)
    return status == 200


def warnings(node):
    return re.findall(r".*bucket_left_unchanged.*", node.log_text())


def test_first_start(node):
    node.start()
    assert bucket_names(node) == ["assets", "uploads"]
    assert (is_public(node, "assets"), is_public(node, "uploads")) == (True, False)
    assert node.client("app").request("GET", "/v1/users").status == 200, "an administrator"
    basic = {"Authorization": "Basic " + base64.b64encode(f"app:{PASSWORD}".encode()).decode()}
    assert node.client(None).request("GET", "/dav/uploads/probe", None, basic).body == b"content"
    assert not re.search(r'"level": ?"(warn|error)', node.log_text())


def test_the_password_is_not_printed_or_stored(node):
    node.start()
    eventually(lambda: "s3 ls" in node.log_text(), what="the announcement")
    assert 'AWS_ACCESS_KEY_ID=app AWS_SECRET_ACCESS_KEY="$CALLFS_ROOT_PASSWORD"' in node.log_text()
    output = node.log_text()
    for command in ("healthcheck", "config show", "config validate", "user list"):
        done = node.command(*command.split())
        assert (done.returncode, "Warning" in done.stderr) == (0, False), command
        output += done.stderr + done.stdout
    assert re.search(r"^app +1 +yes", done.stdout, re.MULTILINE)
    assert PASSWORD not in output
    assert not [
        each for each in node.directory.rglob("*") if each.is_file() and PASSWORD.encode() in each.read_bytes()
    ]


@pytest.mark.parametrize("is_removed", [False, True])
def test_the_old_password_stops_working(node, is_removed):
    node.start()
    node.client("app").stored("/uploads/a", b"content")
    cookie = node.client("app").request("POST", "/v1/session", b"")["Set-Cookie"].partition(";")[0]
    with closing(s3_client(node, "app")) as s3:
        url = s3.generate_presigned_url("get_object", {"Bucket": "uploads", "Key": "a"})

    def statuses():
        by_cookie = node.client(None).get("/uploads/a", headers={"Cookie": cookie})
        by_url = RawS3(node, None)("GET", target_of(url))
        signed = RawS3(node, "app")("GET", "/uploads/a")
        return [each.status for each in (node.client("app").get("/uploads/a"), by_cookie, by_url, signed)]

    assert statuses() == [200] * 4
    node.environment["CALLFS_ROOT_PASSWORD"] = OTHER_PASSWORD
    if is_removed:
        del node.environment["CALLFS_ROOT_USER"], node.environment["CALLFS_ROOT_PASSWORD"]
    node.repeat(*BUCKETS)
    assert statuses() == [401, 401, 403, 403]
    (generated,) = re.findall(r'admin: "(.+)"', (node.directory / "config.yaml").read_text())
    assert Client(node.address, generated if is_removed else OTHER_PASSWORD).content("/uploads/a") == b"content"


def test_a_root_user_who_is_in_the_file(node):
    """The password replaces the user's key, which no command then pretends to change."""
    node.directory.mkdir()
    generated = node.command("config", "init").stdout.split()[-1]
    node.environment["CALLFS_ROOT_USER"] = "admin"
    node.start()
    assert bucket_names(node, ("admin", PASSWORD)) == ["assets", "uploads"]
    assert Client(node.address, generated).get("/").status == 401
    for command in ("rotate", "remove"):
        done = node.command("user", command, "admin")
        assert (done.returncode != 0, "CALLFS_ROOT_USER" in done.stderr) == (True, True)


def test_the_password_in_a_file(node, tmp_path):
    (tmp_path / "secret").write_text(node.environment.pop("CALLFS_ROOT_PASSWORD") + "\n")
    node.environment |= {"CALLFS_ROOT_PASSWORD_FILE": str(tmp_path / "secret"), "CALLFS_BUCKETS": "one, two"}
    node.options = ()
    assert bucket_names(node.start()) == ["one", "two"]
    assert "unknown" not in node.log_text()
    assert bucket_names(node.repeat("--bucket", "three")) == ["one", "three", "two"]


def test_existing_buckets_are_not_changed(node):
    node.start()
    assert not warnings(node.repeat(*BUCKETS))
    assert is_public(node, "assets")
    assert RawS3(node, "app")("DELETE", "/assets?policy").status == 204
    assert (
        RawS3(node, "app")(
            "PUT", "/uploads?policy", document(statement("uploads", resource="/other/*")).encode()
        ).status
        == 204
    )
    node.repeat("--bucket", "assets:public", "--bucket", "uploads:public", "--bucket", "new:public")
    assert [is_public(node, name) for name in ("assets", "uploads", "new")] == [False, False, True]
    assert [re.search(r"bucket (\w+) .*stays private", each)[1] for each in warnings(node)] == ["assets", "uploads"]


def test_a_declared_bucket_ignores_public_acls(node):
    node.start()
    app = RawS3(node, "app")
    assert app("PUT", "/existing").status == 200
    node.repeat("--bucket", "declared", "--bucket", "existing")
    app = RawS3(node, "app")
    for name, status in (("declared", 403), ("existing", 200)):
        assert app("PUT", f"/{name}/scan", b"scan", {"x-amz-acl": "public-read"}).status == 200
        assert RawS3(node, None)("GET", f"/{name}/scan").status == status


def test_names_that_were_taken(node):
    node.start()
    mallory = Client(node.address, node.command("user", "add", "mallory", "--unrestricted").stdout.strip())
    mallory.made("/hers")
    mallory.stored("/file")
    node.repeat("--bucket", "hers:public")
    assert not is_public(node, "hers")
    assert "belongs to mallory" in "".join(warnings(node))
    node.kill()
    node.options = ("--bucket", "file")
    status, output = node.launch().wait_ended(), node.log_text()
    assert (status, "/file is a file" in output, " is ready" in output) == (1, True, False), output


@pytest.mark.parametrize("commits", [1, 2])
def test_a_kill_between_the_buckets(node, commits):
    """The next start creates the rest. A bucket is public from the moment that it exists."""
    node.options = ("--bucket", "one:public", "--bucket", "two:public")
    node.launch(launcher=(sys.executable, "-c", KILLED_AFTER_A_CREATION.format(commits=commits)))
    assert node.wait_ended() == -signal.SIGKILL
    assert " is ready" not in node.log_text()
    assert not warnings(node.start())
    assert (is_public(node, "one"), is_public(node, "two")) == (True, True)


def test_a_kill_while_the_configuration_is_written(node):
    node.launch(launcher=(sys.executable, "-c", KILLED_AT_THE_FIRST_SYNC))
    assert node.wait_ended() == -signal.SIGKILL
    assert not (node.directory / "config.yaml").exists()
    assert bucket_names(node.start()) == ["assets", "uploads"]
    assert (node.directory / "config.yaml").stat().st_mode & 0o777 == 0o600


def test_an_empty_configuration_is_kept(node):
    node.directory.mkdir()
    (node.directory / "config.yaml").touch()
    node.environment |= {
        "CALLFS_AUTH__INTERNAL_PROXY_SECRET": node.internal_secret,
        "CALLFS_AUTH__SINGLE_USE_LINK_SECRET": node.link_secret,
        "CALLFS_BACKEND__LOCALFS_ROOT_PATH": str(node.root),
        "CALLFS_METADATA_STORE__SQLITE_PATH": str(node.database),
    }
    assert bucket_names(node.start()) == ["assets", "uploads"]
    assert (node.directory / "config.yaml").read_text() == ""


@pytest.mark.parametrize(
    ("environment", "options", "message"),
    [
        (
            {"CALLFS_ROOT_PASSWORD": "minioadmin"},
            (),
            "at least 16 characters are needed (environment CALLFS_ROOT_P",
        ),
        ({"CALLFS_ROOT_PASSWORD": "minioadmin with spaces"}, (), "at least 16 visible ASCII characters"),
        ({"CALLFS_ROOT_PASSWORD": ""}, (), "set CALLFS_ROOT_PASSWORD to a secret of at least 16 characters"),
        ({"CALLFS_ROOT_PASSWORD_FILE": "/missing"}, (), '"/missing" can\'t be read: no such file'),
        ({"CALLFS_ROOT_USER": ""}, (), "set CALLFS_ROOT_USER together with"),
        ({"CALLFS_ROOT_USER": "root"}, (), "root is reserved"),
        ({"CALLFS_ROOT_USER": "a/b"}, (), '"a/b" given'),
        (
            {"CALLFS_BUCKETS": "uploads,assets:download"},
            (),
            '"assets:download" given, allowed: NAME or NAME:public',
        ),
        ({}, ("--bucket", "Uploads"), '--bucket: text "Uploads" given'),
        ({}, ("--bucket", "one,two"), '--bucket: text "one,two" given'),
        ({}, ("--bucket", ":public"), "3 to 63 lowercase"),
        ({}, ("--bucket", "one", "--bucket", "one:public"), "one is listed both with and without :public"),
    ],
)
def test_wrong_input_writes_nothing(node, environment, options, message):
    node.environment |= environment
    node.options = options
    status, output = node.refuses_to_start()
    assert (status, "has 1 problem" in output, message in output) == (2, True, True), output
    assert "minioadmin" not in output
    assert not node.directory.exists()


def test_the_variables_of_minio(node):
    node.environment |= {"MINIO_ROOT_USER": "app", "MINIO_ROOT_PASSWORD": OTHER_PASSWORD}
    assert "MINIO" not in node.start().log_text()
    del node.environment["CALLFS_ROOT_USER"], node.environment["CALLFS_ROOT_PASSWORD"]
    assert "MINIO_ROOT_PASSWORD has no effect; set CALLFS_ROOT_PASSWORD instead" in node.repeat().log_text()
    with refused(403, "InvalidAccessKeyId"):
        bucket_names(node, ("app", OTHER_PASSWORD))


def test_the_s3_port_is_in_use(node):
    with socket.create_server(s3_address(node)):
        status, output = node.refuses_to_start()
    assert (status, "CALLFS_S3__LISTEN_ADDR" in output) == (1, True)


def test_browsers_are_allowed_unless_the_file_says_otherwise(node):
    assert RawS3(node.start()).send("OPTIONS", "/uploads/a", None, PREFLIGHT)["Access-Control-Allow-Origin"] == "*"
    with (node.directory / "config.yaml").open("a") as file:
        file.write("s3: {default_cors_origins: []}\n")
    assert error_of(RawS3(node.repeat()).send("OPTIONS", "/uploads/a", None, PREFLIGHT)) == (403, "AccessForbidden")


def test_browsers_are_not_allowed_without_a_root_user_or_buckets(node):
    node.start()
    del node.environment["CALLFS_ROOT_USER"], node.environment["CALLFS_ROOT_PASSWORD"]
    assert error_of(RawS3(node.repeat()).send("OPTIONS", "/uploads/a", None, PREFLIGHT)) == (403, "AccessForbidden")
