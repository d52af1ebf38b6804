"""A write that declares no type gets one from its name, and a page that is typed in this way runs no script."""

import json
from contextlib import closing

import pytest

from tests.acceptance import test_write_options as ways
from tests.acceptance.s3_api.test_passive_content import SANDBOXED, treatment, treatments
from tests.acceptance.test_permission_levels import call
from tests.support import sftp, tus
from tests.support.s3_api import form_request, s3_client

share, requests = ways.share, ways.requests

UNKNOWN = "application/octet-stream"
WITH_TYPE = ("put", "post", "link", "webdav_put", "s3_put", "s3_copy", "s3_multipart")


def type_of(requests, path=None):
    return requests.client.head(path or requests.path)["Content-Type"]


def send(requests, kind, headers):
    """Write ``site.CSS``. A link gets its name from the URL."""
    requests.path = f"{requests.directory}/site.CSS"
    if kind != "link":
        return getattr(requests, kind)(headers)
    link = call(
        requests.client, "POST", "/v1/links/generate", path=requests.directory, kind="upload", expiry_seconds=60
    )
    target = f"/download/{link['url'].rpartition('/')[2]}/site.CSS"
    with closing(requests.daemon.client(None)) as nobody:
        return nobody.request("PUT", target, b"x", headers).status < 300


@pytest.mark.parametrize("kind", [*WITH_TYPE, "tus", "websocket", "copy_from", "webdav_copy", "background_copy"])
def test_the_name_gives_the_type(requests, kind):
    assert send(requests, kind, {})
    assert type_of(requests) == requests.s3("HEAD", requests.path)["Content-Type"] == "text/css"


@pytest.mark.parametrize("kind", WITH_TYPE)
def test_a_declared_type_stays(requests, kind):
    assert send(requests, kind, {"Content-Type": UNKNOWN})
    assert type_of(requests) == UNKNOWN


def test_forms_and_declarations_outside_the_headers(requests):
    with closing(s3_client(requests.daemon)) as client:
        fields = client.generate_presigned_post(requests.bucket[1:], "form.css")["fields"]
    assert requests.s3.send("POST", requests.bucket, *form_request(fields)).status == 204
    assert type_of(requests, f"{requests.bucket}/form.css") == "text/css"
    path = f"{requests.bucket}/tus.css"
    assert tus.create(requests.client, 1, body=b"x", path=path, filetype="text/plain").status == 201
    assert type_of(requests, path) == "text/plain"


def test_sftp_writes_replaces_and_renames(requests):
    path, declared = f"{requests.directory}/site.css", f"{requests.directory}/declared"
    with closing(sftp.connect(requests.daemon)) as session:
        for size in (10, 600_000):
            session.write_file(path, bytes(size))
            assert type_of(requests, path) == "text/css"
        session.write_file(f"{path}.filepart", b"x")
        assert type_of(requests, f"{path}.filepart") == UNKNOWN
        session.posix_rename(f"{path}.filepart", path)
        assert type_of(requests, path) == "text/css"
        session.rename(path, f"{path}.html")
        assert type_of(requests, f"{path}.html") == "text/css"
        assert requests.client.put(declared, b"x", headers={"Content-Type": UNKNOWN}).status == 201
        session.rename(declared, path)
        assert type_of(requests, path) == UNKNOWN


def test_an_invalid_type_in_s3_is_declared(requests):
    """The name must not lift the sandbox of a type that only S3 serves."""
    path, declared = f"{requests.bucket}/a.png", "image/png, text/html"
    assert requests.s3("PUT", path, b"<script>", {"Content-Type": declared}).status == 200
    answer = requests.s3("GET", path)
    assert (answer["Content-Type"], treatment(answer)) == (declared, SANDBOXED)


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("a.html", "text/html"),
        ("a.svg", "image/svg+xml"),
        ("a.xhtml", "application/xhtml+xml"),
        ("a.xml", "application/xml"),
    ],
)
def test_every_way_out_has_the_sandbox(requests, name, expected):
    client, path = requests.client, f"{requests.bucket}/{name}"
    assert client.put(path, b"<script>alert(1)</script>").status == 201

    def link(target, **options):
        order = json.dumps({"path": target, "expiry_seconds": 60, "max_uses": 100, **options}).encode()
        return "/download/" + client.request("POST", "/v1/links/generate", order).json()["url"].rpartition("/")[2]

    with closing(requests.daemon.client("carol")) as admin, closing(requests.daemon.client(None)) as nobody:
        call(admin, "PATCH", f"/v1/grants{requests.bucket}", grants={"anyone": "read"})
        for read, target in (
            (client.request, f"/v1/files{path}"),
            (client.request, f"/dav{path}"),
            (requests.s3, path),
            (nobody.request, f"/public{path}"),
        ):
            assert (read("GET", target)["Content-Type"], treatments(read, target)) == (expected, {SANDBOXED})
        for target in (link(path), f"{link(requests.bucket, kind='download')}/{name}"):
            answer = nobody.request("GET", target)
            assert (answer.body, treatment(answer)) == (client.content(path), SANDBOXED)
