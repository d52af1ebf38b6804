"""Large listings are compressed on request. File content and responses with secrets never are."""

import gzip

import pytest

from callfs.web.compression import MIN_BYTES, compress_listing
from callfs.web.messages import Response
from tests.acceptance.conftest import ROOMY_LIMITS
from tests.support.daemon import WITH_HISTORY, Daemon
from tests.support.s3_api import RawS3, s3_settings
from tests.support.waiting import completed

LINK = b'{"path": "/bucket/%s", "expiry_seconds": 60}'
GZIP = {"Accept-Encoding": "gzip, deflate"}
TEXT = b"the same words again and again " * 1000
NAMES = [f"{number:03}-{'long name ' * 20}".replace(" ", "_") for number in range(40)]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    settings = s3_settings(WITH_HISTORY | {"limits": ROOMY_LIMITS})
    daemon = Daemon(tmp_path_factory.mktemp("node"), settings).start()
    client = daemon.client("carol")
    daemon.cursor = client.request("GET", "/v1/changes/").json()["cursor"]
    for name in NAMES:
        client.stored(f"/bucket/{name}", TEXT)
        client.stored(f"/gone/{name}")
        client.request("DELETE", f"/v1/files/gone/{name}")
    yield daemon
    daemon.close()


@pytest.mark.parametrize(
    ("method", "target", "headers"),
    [
        ("GET", "/v1/files/bucket/", {}),
        ("GET", "/v1/directories/bucket", {}),
        ("GET", "/v1/directories/bucket", {"Accept": "application/x-ndjson"}),
        ("GET", "/v1/search/bucket?words=long", {}),
        ("GET", "/v1/recent/bucket?limit=40", {}),
        ("GET", "/v1/changes/?cursor={cursor}", {}),
        ("GET", "/v1/history/gone?recursive=true", {}),
        ("PROPFIND", "/dav/bucket/", {"Depth": "1"}),
    ],
)
def test_listings(node, method, target, headers):
    client, target = node.client("carol"), target.format(cursor=node.cursor)
    plain, packed = (client.request(method, target, headers=headers | more) for more in ({}, GZIP))
    assert NAMES[-1].encode() in plain.body
    assert (plain.get("Content-Encoding"), packed["Content-Encoding"]) == (None, "gzip")
    assert "Accept-Encoding" in packed["Vary"]
    assert gzip.decompress(packed.body) == plain.body
    assert len(packed.body) < len(plain.body) / 5


@pytest.mark.parametrize("query", ["", "?list-type=2", "?versions"])
def test_s3_listings(node, query):
    plain, packed = (RawS3(node, "carol")("GET", f"/bucket{query}", headers=more) for more in ({}, GZIP))
    assert NAMES[-1].encode() in plain.body
    assert gzip.decompress(packed.body) == plain.body


def test_content_and_secrets_are_not_compressed(node):
    client = node.client("carol")
    for name in NAMES[:25]:
        assert client.request("POST", "/v1/links/generate", LINK % name.encode()).status < 300
    for target in (f"/v1/files/bucket/{NAMES[0]}", f"/dav/bucket/{NAMES[0]}", "/v1/links"):
        answer = client.request("GET", target, headers=GZIP)
        assert (len(answer.body) > MIN_BYTES, answer.get("Content-Encoding")) == (True, None)


def test_a_huge_listing_is_compressed_in_steps():
    response = compress_listing({"accept-encoding": "gzip"}, Response(body=TEXT * 100))

    async def read():
        return [each async for each in response.body]

    steps = completed(read())
    assert (len(steps), gzip.decompress(b"".join(steps))) == (4, TEXT * 100)
