"""A shared cache never gives one client's response to another."""

import json
import re
from contextlib import ExitStack, closing

import pytest

from tests.acceptance.conftest import ROOMY_LIMITS
from tests.support.daemon import Daemon
from tests.support.http import Client, saved_as
from tests.support.images import plain
from tests.support.nginx import running_nginx
from tests.support.ports import free_port
from tests.support.route_table import declared_routes
from tests.support.s3_api import RawS3, s3_address, s3_settings

ORIGIN = {"Origin": "https://app.example.org"}
PROXY = """
proxy_cache_path cache keys_zone=all:1m;
proxy_cache all;
proxy_cache_valid any 10m;
proxy_set_header Host {host};
proxy_set_header X-Forwarded-Proto https;
add_header X-Cache $upstream_cache_status always;
{ignore}
server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass https://{host}; }} }}
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    settings = {"limits": ROOMY_LIMITS, "server": {"workers": 2, "cors_origins": [ORIGIN["Origin"]]}}
    with closing(Daemon(tmp_path_factory.mktemp("caches"), s3_settings(settings), secure=True)) as daemon:
        with closing(daemon.start().client()) as alice:
            alice.stored("/photos/a.jpg", plain(), **{"Content-Type": "image/jpeg"})
            alice.stored("/photos/fresh", **{"Cache-Control": "max-age=60"})
            alice.stored("/photos/shared", **{"Cache-Control": "public, max-age=60"})
        yield daemon


@pytest.fixture
def alice(node):
    with closing(node.client()) as client:
        yield client


@pytest.fixture
def cookie(alice):
    return {"Cookie": alice.request("POST", "/v1/session")["Set-Cookie"].partition(";")[0]}


def varies(answer):
    """Return the names in ``Vary``, which must be one line, because nginx 1.22 reads only the last."""
    return set((answer.get("Vary") or "").split(", "))


def is_private(answer):
    directives = set(", ".join(answer.all("Cache-Control")).split(", "))
    return varies(answer) >= {"Authorization", "Cookie"} and bool(directives & {"private", "no-store"})


@pytest.mark.parametrize(("version", "user"), [(1, None), (1, "alice"), (1, "carol"), (2, "alice"), (3, None)])
def test_every_route(node, alice, version, user):
    statuses = set()
    with closing(node.client(user, version=version)) as client:
        for route in declared_routes():
            for method in route.methods:
                for path in ("walk/file", "walk") if "{path}" in route.pattern else ("",):
                    if path:
                        alice.put("/walk/file", b"content")
                    target = re.sub(r"\{\w+\}", "x", route.pattern.replace("{path}", path))
                    answer = client.request(method, target)
                    assert is_private(answer), (method, target, answer.status, answer.headers)
                    statuses.add(answer.status)
    assert statuses >= {200, 401, 404}


def test_other_responses(node, alice):
    etag = alice.head("/photos/a.jpg")["ETag"]
    with closing(Client((node.host, node.metrics_port), None)) as scraper:
        answers = {
            200: scraper.request("GET", "/metrics"),
            206: alice.get("/photos/a.jpg", headers={"Range": "bytes=0-1,40-41"}),
            304: alice.get("/photos/a.jpg", headers={"If-None-Match": etag}),
            400: alice.get("/photos/a.jpg", headers={"Not a name": "x"}),
            404: alice.request("GET", "/v1/unknown"),
        }
    for status, answer in answers.items():
        assert (answer.status, is_private(answer)) == (status, True)
    assert varies(alice.directory("/photos", ORIGIN)) == {"Accept", "Origin", "Authorization", "Cookie"}


@pytest.mark.parametrize(
    "headers", [{}, {"If-None-Match": "*"}, {"Range": "bytes=0-1"}, {"Range": "bytes=0-0,5-5"}]
)
@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_stored_header(node, alice, cookie, method, headers):
    """It is served unchanged, except that a cookie, unlike a key, does not itself keep shared caches away."""

    def directives(name, credentials):
        with closing(node.client(None)) as client:
            answer = client.request(method, f"/v1/files/photos/{name}", None, headers | credentials)
        assert varies(answer) >= {"Authorization", "Cookie"}
        return answer.all("Cache-Control")

    assert directives("fresh", alice.authorization()) == ["max-age=60"]
    assert directives("fresh", cookie) == ["private", "max-age=60"]
    assert directives("shared", cookie) == ["public, max-age=60"]


def published(node, path):
    with closing(node.client("carol")) as admin:
        assert admin.request("PATCH", f"/v1/grants{path}", b'{"grants": {"anyone": "read"}}').status == 200


def link_to(alice, path):
    terms = {"path": path, "expiry_seconds": 600, "max_uses": 100}
    return "/download/" + alice.request("POST", "/v1/links/generate", json.dumps(terms).encode()).json()["token"]


@pytest.mark.parametrize(
    ("stored", "by_key", "by_link"),
    [
        ("no-store", "private, no-store", "private, no-store"),
        ("public, s-maxage=9, max-age=60, immutable", "private, max-age=60, immutable", "private, no-cache"),
        ("private, no-transform", "private, no-cache, no-transform", "private, no-cache, no-transform"),
    ],
)
def test_a_thumbnail_follows_its_file(node, alice, stored, by_key, by_link):
    path = alice.stored("/site/a.jpg", plain(), **{"Content-Type": "image/jpeg", "Cache-Control": stored})
    published(node, "/site")
    expected = {f"/v1/files{path}": by_key, link_to(alice, path): by_link, f"/public{path}": stored}
    for target, value in expected.items():
        for status, headers in ((200, {}), (304, {"If-None-Match": "*"})):
            answer = alice.request("GET", f"{target}?thumbnail=160", None, headers)
            assert (answer.status, answer.all("Cache-Control")) == (status, [value])
            assert is_private(answer) != target.startswith("/public")


def test_only_the_directive_public_lets_a_cookie_share(alice, node, cookie):
    path = alice.stored("/site/odd", **{"Cache-Control": "max-age=60, x-not-public"})
    with closing(node.client(None)) as browser:
        assert is_private(browser.get(path, headers=cookie))


def test_a_download_has_its_name_on_every_route(node, alice):
    headers = {"Content-Type": "image/jpeg", "Content-Disposition": "inline; filename*=UTF-8''%C3%BC.jpeg"}
    alice.post("/site/")
    with closing(node.client("carol")) as admin:
        assert admin.request("PATCH", "/v1/policy/site", b'{"history": {"keep": 3600}}').status == 200
    version = alice.delete(alice.stored("/site/97b196b3", plain(), **headers))["X-CallFS-Version"]
    path = alice.stored("/site/97b196b3", plain(), **headers)
    published(node, "/site")
    with_key = [f"/v1/files{path}?", f"/v1/history{path}?version={version}&"]
    without_key = [f"/public{path}?", link_to(alice, path) + "?"]
    for target in with_key + without_key:
        for method, given in (("GET", {}), ("HEAD", {}), ("GET", {"Range": "bytes=0-1"})):
            assert saved_as(alice.request(method, f"{target}download=true", None, given))[1] == "ü.jpeg"
        for given in ({}, {"If-None-Match": "*"}):
            answer = alice.request("GET", f"{target}download=true&filename=%E5%A0%B1.x", None, given)
            assert saved_as(answer) == ("attachment", "報.x" if target in with_key else "ü.jpeg")
    assert alice.get(path, "filename=other")["Content-Disposition"] == headers["Content-Disposition"]
    assert saved_as(alice.get(path, "download=true&filename="))[1] == "ü.jpeg"
    assert saved_as(alice.get(path, "download=true&filename=../a%0D%0AX:%22;%5C"))[1] == '.._a__X:";_'
    assert saved_as(alice.get(path, "download=true&thumbnail=160&format=webp"))[1] == "ü.webp"
    assert saved_as(alice.get("/site", "archive=zip&download=true&filename=All.zip"))[1] == "All.zip"
    assert saved_as(alice.request("GET", "/public/site?archive=zip&download=true&filename=x"))[1] == "site.zip"


def test_s3(node):
    """Clients copy an object's ``Cache-Control`` as its metadata, so only other responses get one."""
    s3 = RawS3(node)
    for method in ("GET", "HEAD"):
        picture = s3(method, "/photos/a.jpg")
        assert (picture.status, picture.get("Cache-Control")) == (200, None)
        assert varies(picture) == {"Origin", "Authorization", "Cookie"}
        assert s3(method, "/photos/fresh")["Cache-Control"] == "max-age=60"
    for target in ("/", "/photos", "/photos/missing", "/photos/a.jpg?tagging"):
        assert is_private(s3("GET", target))
        assert is_private(s3.send("GET", target))


@pytest.fixture(params=["", "proxy_ignore_headers Cache-Control Expires;"], ids=["obeying", "ignoring"])
def proxy(request, tmp_path, needs_tools):
    """Start a caching nginx in front of an address, and return a client of it that has no credentials."""
    with ExitStack() as stack:

        def start(address):
            port = free_port()
            config = PROXY.format(host=f"{address[0]}:{address[1]}", port=port, ignore=request.param)
            stack.enter_context(running_nginx(tmp_path, config))
            return stack.enter_context(closing(Client(("127.0.0.1", port), None)))

        yield start


def assert_separate(visitor, target, credentials):
    """Assert that neither the content nor the refusal reaches the wrong client."""
    for _ in range(2):
        assert visitor.request("GET", target, None, credentials).status == 200, target
        assert visitor.request("GET", target).status in (401, 403), target


def test_nginx(node, alice, cookie, proxy):
    visitor = proxy(node.address)
    for target in ("/v1/directories/photos", "/v1/search/photos?name=a", "/v1/changes/photos", "/dav/photos/a.jpg"):
        assert_separate(visitor, target, alice.authorization())
    for name in ("", "a.jpg", "a.jpg?thumbnail=320", "fresh", "shared"):
        assert_separate(visitor, f"/v1/files/photos/{name}", alice.authorization())
        assert_separate(visitor, f"/v1/files/photos/{name}", cookie)
    assert visitor.get("/photos/shared", headers=cookie)["X-Cache"] == "HIT"


def test_nginx_with_a_password_link(node, alice, proxy):
    terms = {"path": "/photos/a.jpg", "expiry_seconds": 600, "max_uses": 100, "password": "open-sesame"}
    target = "/download/" + alice.request("POST", "/v1/links/generate", json.dumps(terms).encode()).json()["token"]
    unlocked = alice.request("POST", target, b"password=open-sesame", {"Accept": "text/html"})[
        "Set-Cookie"
    ].partition(";")[0]
    assert_separate(proxy(node.address), target, {"Cookie": unlocked})


def test_nginx_with_s3(node, proxy):
    visitor = proxy(s3_address(node))
    for target in ("/photos", "/photos/a.jpg", "/photos/shared"):
        assert_separate(visitor, target, RawS3(node).sign("GET", target))
