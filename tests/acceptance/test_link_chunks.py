"""Uploads through a link in several requests."""

import json
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest

from callfs.client import Client
from callfs.fs.links.use import CLAIM_SECONDS
from tests.acceptance.test_crash import SIGKILLED, start_failing
from tests.support import tus
from tests.support.cluster import at_once, running_cluster
from tests.support.full_node import wait_for_gauge
from tests.support.waiting import eventually, pace, stays


def new_link(client, path, **terms):
    order = {"path": path, "expiry_seconds": 600, "kind": "upload", **terms}
    return "/download/" + client.request("POST", "/v1/links/generate", json.dumps(order).encode()).json()["token"]


def begin(visitor, url, length):
    return visitor.request("PATCH", url, b"", {"Upload-Length": str(length)})


def begun(visitor, url, length):
    """Begin an upload, and return the URL that continues it."""
    answer = begin(visitor, url, length)
    assert answer.status == 200, answer.body
    return f"{url}{'&' if '?' in url else '?'}upload={answer.json()['upload']}"


def add(visitor, url, offset, chunk):
    return visitor.request("PATCH", url, chunk, {**tus.BYTES, "Upload-Offset": str(offset)})


def finish(visitor, url, headers=None):
    return visitor.request("PATCH", url, b"", headers)


def test_the_file_appears_at_the_end_and_replaces_nothing(alice, nobody, home):
    link = new_link(alice, home, max_uses=1)
    url = begun(nobody, f"{link}/f.txt?rename=true", 6)
    assert add(nobody, url, 0, b"abc").json()["offset"] == 3
    assert add(nobody, url, 0, b"abc").status == 409
    assert add(nobody, url, 3, b"defg").status == 413
    assert (finish(nobody, url).json()["offset"], alice.names(home)) == (3, [])
    assert add(nobody, url, 3, b"def").json()["file"] is None
    alice.stored(f"{home}/f.txt", b"mine")
    assert finish(nobody, url, {"Content-Type": "text/csv"}).json()["file"]["name"] == "f (2).txt"
    assert (alice.content(f"{home}/f.txt"), alice.content(f"{home}/f (2).txt")) == (b"mine", b"abcdef")
    assert url.partition("upload=")[2] not in alice.request("GET", tus.UPLOADS).body.decode()
    assert begin(nobody, f"{link}/second", 1).status in (404, 410)


def test_the_uses_of_a_link_limit_its_uploads(alice, nobody, home):
    link = new_link(alice, home, max_uses=1)
    urls = [begun(nobody, f"{link}/{name}", 1) for name in "abc"]
    assert begin(nobody, f"{link}/d", 1).status == 409
    assert [add(nobody, url, 0, b"x").status for url in urls] == [200] * 3
    assert [finish(nobody, url).status == 200 for url in urls] == [True, False, False]
    assert alice.names(home) == ["a"]


def test_a_link_reaches_only_its_own_uploads(alice, nobody, home):
    link, other = new_link(alice, home), new_link(alice, home)
    of_other_link = begun(nobody, f"{other}/f", 1).partition("upload=")[2]
    of_creator = tus.begun(alice, 1, {"Upload-Concat": "partial"}).rpartition("/")[2]
    for upload in (of_other_link, of_creator, "unknown.node"):
        assert add(nobody, f"{link}/f?upload={upload}", 0, b"x").status == 404
        assert finish(nobody, f"{link}/f?upload={upload}").status == 404


@pytest.mark.parametrize("terms", [{"kind": "download"}, {"password": "secret"}])
def test_the_link_must_accept_uploads(alice, nobody, home, terms):
    assert begin(nobody, f"{new_link(alice, home, **terms)}/f", 1).status == 403


def test_a_refusal_comes_before_the_content(daemon, alice, nobody, home):
    alice.stored(f"{home}/taken", b"")
    link = new_link(alice, home)
    refused = begin(nobody, f"{link}/taken", 1)
    assert (refused.status, home.encode() in refused.body) == (409, False)
    with Client(daemon.origin, daemon.keys["carol"]) as admin:
        admin.set_policy(home, quota={"bytes": 100})
    begun(nobody, f"{link}/a", 60)
    assert begin(nobody, f"{link}/b", 60).code == "QUOTA_EXCEEDED"


def test_a_repeated_last_request_stores_one_file(daemon, alice, nobody, home):
    url = begun(nobody, f"{new_link(alice, home)}/f?rename=true", 1)
    add(nobody, url, 0, b"x")
    with ThreadPoolExecutor(4) as threads:
        answers = list(threads.map(lambda _: finish_alone(daemon, url), range(4)))
    assert 200 in {each.status for each in answers} <= {200, 423}
    assert finish(nobody, url).json()["file"] == {"name": "f", "path": "/f", "size": 1}
    assert alice.names(home) == ["f"]


def test_a_result_ends_with_its_content(alice, nobody, home):
    link = new_link(alice, home)
    for name, change in (("replaced", alice.put), ("deleted", alice.delete)):
        url = begun(nobody, f"{link}/{name}", 1)
        add(nobody, url, 0, b"x")
        assert [finish(nobody, url).json()["file"]["name"] for _ in range(2)] == [name] * 2
        assert change(f"{home}/{name}").status < 300
        assert finish(nobody, url).status == 404
    assert alice.names(home) == ["replaced"]


@pytest.mark.full
@pytest.mark.parametrize("step", ["write.before_command", "write.after_command"])
def test_a_last_request_that_is_repeated_after_a_crash_stores_one_file(start_daemon, step):
    node = start_daemon({"limits": {"download_burst": 10_000}})
    with closing(node.client("alice")) as alice, closing(node.client(None)) as visitor:
        alice.stored("/inbox/f", b"mine")
        url = begun(visitor, f"{new_link(alice, '/inbox', max_uses=1)}/f?rename=true", 1)
        add(visitor, url, 0, b"x")
    node.terminate()
    start_failing(node, step)
    with pytest.raises((EOFError, ConnectionError)):
        finish_alone(node, url)
    assert node.wait_ended() == SIGKILLED
    node.start()
    stored = eventually(lambda: finish_alone(node, url).json().get("file"), within_seconds=2 * CLAIM_SECONDS)
    with closing(node.client("alice")) as alice:
        assert (stored["name"], alice.names("/inbox")) == ("f (2)", ["f", "f (2)"])
        assert alice.request("GET", tus.UPLOADS).json()["uploads"] == []
    eventually(lambda: finish_alone(node, f"{url}-other").status == 410)
    assert finish_alone(node, url).json()["file"] == stored


def test_a_repeated_put_stores_one_file(alice, nobody, home):
    link = new_link(alice, home, max_uses=2)

    def put(upload):
        return nobody.request("PUT", f"{link}/f?rename=true&upload={upload * 16}", b"x")

    names = [put(upload).json()["name"] for upload in "aabba"]
    assert names == ["f", "f", "f (2)", "f (2)", "f"]
    eventually(lambda: put("c").status == 410)
    assert put("b").json()["name"] == "f (2)"
    assert alice.names(home) == ["f", "f (2)"]


def test_the_result_of_a_put_outlasts_a_move_but_not_a_deletion(alice, nobody, home):
    url = f"{new_link(alice, home)}/f?upload={'a' * 16}"
    assert finish(nobody, url).code == "FILE_NOT_FOUND"
    nobody.request("PUT", url, b"x")
    alice.patch(f"{home}/f", destination=f"{home}/secret")
    assert finish(nobody, url).json()["file"] == {"name": "f", "path": "/f", "size": 1}
    assert nobody.request("PUT", url, b"x").json()["path"] == "/f"
    alice.delete(f"{home}/secret")
    assert finish(nobody, url).code == nobody.request("PUT", url, b"x").code == "FILE_NOT_FOUND"


def test_a_new_directory_is_one_use(alice, nobody, home):
    link = new_link(alice, home, max_uses=2)
    alice.stored(f"{home}/file", b"mine")
    assert nobody.request("PUT", f"{link}/a/", b"x").status == 400
    assert nobody.request("PUT", f"{link}/a/", b"", {"If-None-Match": "*"}).status == 400
    assert nobody.request("PUT", f"{link}/a/?rename=true", b"").status == 400
    assert nobody.request("PUT", f"{link}/file/", b"").status == 409
    assert [nobody.request("PUT", f"{link}/{name}/", b"").json()["remaining"] for name in "aab"] == [1, 1, 0]
    assert nobody.request("PUT", f"{link}/c/", b"").status == 410
    assert alice.names(home) == ["a", "b", "file"]


@pytest.mark.parametrize("query", ["", f"?upload={'a' * 16}"])
def test_a_file_is_a_use_although_its_visitor_disconnects_during_the_commit(start_daemon, query):
    node = start_daemon({"server": {"workers": 2}})
    wait_for_gauge(node, "callfs_workers", 2)
    with closing(node.client("alice")) as alice, closing(node.client(None)) as visitor:
        link = new_link(alice, alice.made("/inbox"), max_uses=1)
        with visitor.connect() as wire, closing(sqlite3.connect(node.database, isolation_level=None)) as database:
            wire.send_request("PUT", f"{link}/first{query}", {"Content-Length": "1", "Expect": "100-continue"})
            assert wire.read_head().status == 100  # the use is claimed
            database.execute("BEGIN IMMEDIATE")
            wire.send(b"x")
            pace(1)
            wire.reset()
            pace(0.5)
            database.execute("ROLLBACK")
        eventually(lambda: alice.names("/inbox"))
        assert stays(lambda: visitor.request("PUT", f"{link}/second", b"").status in (410, 429), for_seconds=1)
        assert alice.names("/inbox") == ["first"]


def test_a_throttled_repetition_stores_one_file(start_daemon):
    node = start_daemon({"limits": {"download_rate": 1, "download_burst": 1}})
    with closing(node.client("alice")) as alice, closing(node.client(None)) as visitor:
        alice.made("/inbox")
        url = f"{new_link(alice, '/inbox', max_uses=2)}/f?rename=true&upload={'a' * 16}"
        first = visitor.request("PUT", url, b"x").json()
        eventually(lambda: visitor.request("PUT", url, b"x").status == 429)
        assert eventually(lambda: visitor.request("PUT", url, b"x").json().get("name")) == first["name"]
        assert alice.names("/inbox") == ["f"]


@pytest.mark.parametrize("size", [1, 8 << 20])
def test_a_repeated_put_is_read_and_compared(alice, nobody, home, size):
    link, content = new_link(alice, home, max_uses=5), bytes(size)
    url = f"{link}/f?upload={'a' * 16}"
    assert nobody.request("PUT", url[:-1], b"x").status == 400
    assert [nobody.request("PUT", url, content).status for _ in range(2)] == [201, 201]
    for other in (b"x" * size, content + b"x", b""):
        assert nobody.request("PUT", url, other).status == 409
    assert nobody.request("PUT", url, content, {"Content-MD5": "A" * 22 + "=="}).status == 409
    assert nobody.request("PUT", url, b"x", {"Content-MD5": "malformed"}).status == 400
    assert alice.names(home) == ["f"]


def finish_alone(daemon, url):
    with closing(daemon.client(None)) as visitor:
        return finish(visitor, url)


def test_only_the_last_request_takes_a_digest(alice, nobody, home):
    link, digest = new_link(alice, home), {"Repr-Digest": f"sha-256=:{'A' * 43}=:"}
    assert nobody.request("PATCH", f"{link}/f", b"", {"Upload-Length": "1", **digest}).status == 400
    url = begun(nobody, f"{link}/f", 1)
    assert nobody.request("PATCH", url, b"x", {**tus.BYTES, "Upload-Offset": "0", **digest}).status == 400


def test_a_visitor_cannot_hold_the_quota_without_sending(start_daemon):
    node = start_daemon()
    with Client(node.origin, node.keys["carol"]) as admin:
        admin.add_user("dora", restricted=False, quota={"bytes": 100})
        node.keys["dora"] = admin.create_key(user="dora").key
    with closing(node.client("dora")) as dora, closing(node.client(None)) as visitor:
        dora.stored("/inbox/first", b"")
        url = begun(visitor, f"{new_link(dora, '/inbox')}/f", 90)
        own = tus.begun(dora, 50, {"Upload-Concat": "partial"})
        assert add(visitor, url, 0, bytes(90)).status == 507
        dora.request("DELETE", own, headers={"Tus-Resumable": "1.0.0"})
        assert add(visitor, url, 0, bytes(90)).status == 200
        dora.stored("/inbox/second", bytes(50))
        assert [finish(visitor, url).status for _ in range(2)] == [507, 404]


def test_a_wrong_digest_stores_nothing(alice, nobody, home):
    url = begun(nobody, f"{new_link(alice, home)}/f", 1)
    add(nobody, url, 0, b"x")
    assert finish(nobody, url, {"Repr-Digest": f"sha-256=:{'A' * 43}=:"}).code == "CHECKSUM_MISMATCH"
    assert (finish(nobody, url).status, alice.names(home)) == (404, [])


@pytest.mark.redis
def test_any_node_continues_the_upload_of_a_stored_user(tmp_path):
    with running_cluster(tmp_path, "redis", nodes=2, settings={"limits": {"download_burst": 1000}}) as cluster:
        first, second = cluster.nodes
        with Client(first.origin, first.keys["carol"]) as admin:
            admin.add_user("dora", restricted=False)
            key = admin.create_key(user="dora").key
        with (
            Client(first.origin, key) as dora,
            closing(first.client(None)) as one,
            closing(second.client(None)) as two,
        ):
            dora.mkdir("/inbox")
            url = begun(
                one, f"/download/{dora.share('/inbox', seconds=600, upload=True).url.rpartition('/')[2]}/f", 2
            )
            assert (add(two, url, 0, b"a").status, add(one, url, 1, b"b").status) == (200, 200)
            assert len(dora.uploads()) == 1
            assert finish(two, url).json()["file"]["size"] == 2
            assert (dora.read("/inbox/f"), dora.uploads()) == (b"ab", [])
            assert finish(one, url).json()["file"]["size"] == 2
            link = dora.share("/inbox", seconds=600, upload=True, max_uses=3).url.rpartition("/")[2]
            url = begun(one, f"/download/{link}/g?rename=true", 1)
            add(one, url, 0, b"x")
            answers = at_once([partial(finish_alone, node, url) for node in cluster.nodes * 2])
            assert 200 in {each.status for each in answers} <= {200, 423}
            assert [each.path for each in dora.list("/inbox")] == ["/inbox/f", "/inbox/g"]
