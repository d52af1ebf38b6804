"""Thumbnails and players through links and in public directories: uses, passwords and rate limits."""

import html
import io
import re
import signal
from urllib.parse import urljoin
from zipfile import ZipFile

import pytest

from tests.acceptance.test_permission_levels import call
from tests.support.images import decoded, plain
from tests.support.waiting import eventually

HTML = {"Accept": "text/html"}


def share(client, path, **terms):
    """Create a download link, and return the path of its URL."""
    order = {"path": path, "kind": "download", "expiry_seconds": 600, "max_uses": 0, **terms}
    return "/download/" + call(client, "POST", "/v1/links/generate", **order)["token"]


def uses(client, path):
    links = client.request("GET", "/v1/links").json()["links"]
    return next(link["uses"] for link in links if link["path"] == path)


@pytest.fixture
def album(alice, home):
    for name in ("a.jpg", "b.jpg", "private.jpg"):
        alice.stored(f"{home}/{name}", plain())
    alice.stored(f"{home}/clip.mp4", b"not an image")
    alice.patch(f"{home}/private.jpg", mode="0600")
    return home


def test_each_thumbnail_is_one_use(alice, nobody, album):
    link = share(alice, album, max_uses=2)
    assert nobody.request("HEAD", f"{link}/a.jpg?thumbnail=320").status == 200
    assert nobody.request("GET", f"{link}/clip.mp4?thumbnail=320").status == 415
    first = nobody.request("GET", f"{link}/a.jpg?thumbnail=320", None, HTML)
    assert decoded(first.body).size == (320, 240)
    assert (
        nobody.request("GET", f"{link}/a.jpg?thumbnail=320", None, {"If-None-Match": first["ETag"]}).status == 304
    )
    assert [nobody.request("GET", f"{link}/b.jpg?thumbnail=160").status for _ in range(2)] == [200, 410]


def test_thumbnail_of_a_file_link(alice, nobody, album):
    link = share(alice, f"{album}/a.jpg", max_uses=1)
    assert [nobody.request("GET", link + query).status for query in ("?thumbnail=1600", "")] == [200, 410]


@pytest.mark.parametrize("name", ["", "/a.jpg"])
def test_a_limited_link_shows_pictures_only_on_request(alice, nobody, album, name):
    def page(link, query="", headers=HTML):
        body = nobody.request("GET", link + query, None, headers).body
        return b"?thumbnail" in body, b"Show preview" in body

    few, many = (share(alice, album + name, max_uses=count) for count in (10, 100))
    assert page(share(alice, album + name)) == (True, False)
    assert page(few) == page(few, "?preview=true") == (False, False)
    assert page(many) == page(many, "?preview=true", {"User-Agent": "WhatsApp/2"}) == (False, True)
    assert page(many, "?preview=true") == (True, False)


def names_on(page):
    """Return the names of the entries on a gallery's page."""
    return re.findall(r"<bdi[^>]*>(.+?)</bdi></a>", page.partition("</header>")[2])


def test_order(alice, nobody, home):
    for number, name in enumerate(("10.jpg", "Été.jpg", "2.jpg", "zoo.jpg", "day 2/a.jpg", "._2.jpg", ".DS_Store")):
        alice.stored(f"{home}/{name}", bytes(100 - number))
    alice.stored(f"{home}/.sync-markers/a")
    link = share(alice, home)

    def page(target):
        return nobody.request("GET", target, None, HTML).body.decode()

    assert names_on(page(link)) == ["day 2", "2.jpg", "10.jpg", "Été.jpg", "zoo.jpg"]
    assert "4 files (394 bytes), plus 1 folder" in page(link)
    assert names_on(page(f"{link}?sort=size")) == ["day 2", "zoo.jpg", "2.jpg", "Été.jpg", "10.jpg"]
    target = f"{link}/?sort=mtime&order=desc&limit=3"
    assert 'day%202/?sort=mtime&amp;order=desc"' in page(target)
    names = names_on(page(target))
    query = html.unescape(re.search(r'rel="next" href="[^?]*(.*?)"', page(target))[1])
    assert names + names_on(page(f"{link}/{query}")) == ["day 2", "zoo.jpg", "2.jpg", "Été.jpg", "10.jpg"]
    assert nobody.request("GET", f"{link}?sort=color", None, HTML).status == 400
    assert len(nobody.request("GET", f"{link}/").json()["items"]) == 8


def test_the_order_survives_the_password(alice, nobody, album):
    link = share(alice, album, password="secret")
    answer = nobody.request("POST", f"{link}?sort=mtime&order=desc", b"password=secret", HTML)
    assert answer["Location"] == f"{link}?sort=mtime&order=desc"


def test_a_link_with_one_use_says_why_it_shows_no_pictures(alice, nobody, album):
    for max_uses, is_explained in ((1, True), (100, False), (0, False)):
        page = nobody.request("GET", share(alice, album, max_uses=max_uses), None, HTML).body
        assert (b"Pictures are not shown" in page) == is_explained


def test_passwords_and_permissions_apply(alice, bob, nobody, album):
    link = share(bob, album, max_uses=100, password="secret")
    targets = [f"{link}/a.jpg?thumbnail=320", f"{link}/a.jpg?embedded=true"]
    assert [nobody.request("GET", each, None, HTML).status for each in targets] == [403, 403]
    cookie = {"Cookie": nobody.request("POST", f"{link}/", b"password=secret")["Set-Cookie"].partition(";")[0]}
    assert [nobody.request("GET", each, None, cookie).status for each in targets] == [200, 200]
    assert alice.get(f"{album}/private.jpg", "thumbnail=320").status == 200
    assert nobody.request("GET", f"{link}/private.jpg?thumbnail=320", None, cookie).status == 404
    assert nobody.request("GET", share(alice, album, kind="upload") + "/a.jpg?thumbnail=320").status == 403


def test_only_media_can_be_embedded(alice, nobody, album):
    link = share(alice, album)
    for target in ("?embedded=true", "/?embedded=true", "/?archive=zip&embedded=true", "/?thumbnail=320"):
        assert nobody.request("GET", link + target).refused(400, "NOT_A_FILE")
    alice.stored(f"{album}/backup.tar")
    assert nobody.request("GET", f"{link}/backup.tar?embedded=true").refused(400, "BAD_REQUEST")


def test_public_directory(alice, carol, nobody, album):
    alice.stored(f"{album}/closed/unlisted/file")
    alice.patch(f"{album}/closed", mode="0700")
    assert nobody.request("GET", f"/public{album}/a.jpg?thumbnail=320").status == 404
    for path in (album, f"{album}/closed/unlisted"):
        call(carol, "PATCH", f"/v1/grants{path}", grants={"anyone": "read"})
    assert decoded(nobody.request("GET", f"/public{album}/a.jpg?thumbnail=320").body).size == (320, 240)
    for query in ("thumbnail=320", "preview=true"):
        assert nobody.request("GET", f"/public{album}/private.jpg?{query}", None, HTML).status == 404
    assert nobody.request("GET", f"/public{album}/a.jpg", None, HTML).body == plain()
    archive = ZipFile(io.BytesIO(nobody.request("GET", f"/public{album}/?archive=zip").body))
    assert [name.partition("/")[2] for name in archive.namelist()] == ["", "a.jpg", "b.jpg", "clip.mp4"]
    assert archive.comment == b""


@pytest.mark.parametrize("workers", [1, 2])
def test_embedded_requests_have_their_own_rate_limit(start_daemon, workers):
    daemon = start_daemon({"server": {"workers": workers}})
    daemon.write_config({"limits": {"download_rate": 0.0001, "download_burst": 2}})
    daemon.signal(signal.SIGHUP)
    eventually(lambda: any(event.get("event") == "reloaded" for event in daemon.events()))
    admin, nobody = daemon.client("carol"), daemon.client(None)
    admin.stored("/album/a.jpg", plain())
    call(admin, "PATCH", "/v1/grants/album", grants={"anyone": "read"})
    link = share(admin, "/album")

    def statuses(target, count):
        return [nobody.request("GET", target).status for _ in range(count)]

    assert statuses(link, 1) + statuses("/public/album?archive=zip", 2) == [200, 200, 429]
    assert (
        statuses(f"{link}/a.jpg?thumbnail=320", 200) + statuses(f"{link}/a.jpg?embedded=true", 199) == [200] * 399
    )
    assert statuses("/public/album/a.jpg?thumbnail=320", 30)[::29] == [200, 429]
    assert statuses(f"{link}/a.jpg?embedded=true", 1) == [429]


@pytest.mark.parametrize("below", ["/missing", "/private.jpg", "/a.jpg/", "/missing/deep/"])
def test_a_browser_gets_a_page_for_what_is_not_public(daemon, alice, nobody, album, below):
    call(daemon.client("carol"), "PATCH", f"/v1/grants{album}", grants={"anyone": "read"})
    target = f"/public{album}{below}"
    page = nobody.request("GET", target, None, HTML)
    assert (page.status, page["Content-Type"]) == (404, "text/html; charset=utf-8")
    assert b"does not exist or is not public" in page.body
    style = re.search(r'rel="stylesheet" href="([^"]+)"', page.body.decode())[1]
    assert nobody.request("GET", urljoin(target, style)).status == 200
    refusal = nobody.request("GET", target)
    assert (refusal.status, refusal.json()["code"]) == (404, "FILE_NOT_FOUND")
