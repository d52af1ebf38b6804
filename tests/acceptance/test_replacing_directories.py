"""Publishing a directory again with ``replace_directory``, as its readers see it."""

import re
from contextlib import ExitStack, closing
from functools import partial
from threading import Event
from urllib.parse import urlsplit

import pytest

from callfs.client import CallFSError, Client, Conflict, ResourceLocked
from callfs.client.connections import ConnectionPool
from callfs.client.errors import ConnectionFailed
from tests.support.caller import Caller
from tests.support.cluster import at_once, running_cluster
from tests.support.feed import Reader
from tests.support.raftcluster import running_raft_cluster
from tests.support.s3_api import RawS3, s3_client, s3_settings
from tests.support.sftp import sftp_settings
from tests.tiers import sized

LARGE = 100_000


@pytest.fixture
def files(daemon):
    with Client(daemon.origin, daemon.keys["alice"]) as client:
        yield client


def publish(files, source, destination, content=b""):
    files.write(f"{source}/f", content)
    return files.move_and_report(source, destination, replace_directory=True)


def _readers(node, stack):
    """Return functions that read the published directory in every way, and return the editions that they saw."""
    rest, dav, sftp = (stack.enter_context(closing(Caller(node, "alice"))) for _ in range(3))
    s3 = RawS3(node)

    def read(send, *arguments):
        answer = send(*arguments)
        assert answer.status in (200, 207), (arguments, answer.status, answer.body)
        return answer.body

    def by_rest():
        targets = ["files/web/site/sub/f", "files/web/site", "files/web/site/sub"]
        targets += ["directories/web/site?recursive=true", "directories/web?recursive=true"]
        return [read(rest.request, "GET", f"/v1/{each}") for each in targets]

    def by_dav():
        listing = read(dav.request, "PROPFIND", "/dav/web/site/sub", None, {"Depth": "1"})
        return [listing, read(dav.request, "GET", "/dav/web/site/sub/f")]

    def by_s3():
        targets = ("/site/sub/f", "?list-type=2", "?list-type=2&prefix=site%2Fsub%2F&delimiter=%2F")
        return [read(s3, "GET", f"/web{each}") for each in targets]

    def by_sftp():
        return [sftp.sftp.read_file("/web/site/sub/f"), " ".join(sftp.sftp.listdir("/web/site/sub")).encode()]

    return by_rest, by_dav, by_s3, by_sftp


@pytest.mark.parametrize("store", ["sqlite", "raft", "postgres", "redis"])
def test_readers_see_one_whole_tree(store, start_daemon, tmp_path):
    with ExitStack() as stack:
        settings = s3_settings(sftp_settings())
        if store == "sqlite":
            node = start_daemon({"server": {"workers": 2}, **settings})
        elif store == "raft":
            node = stack.enter_context(running_raft_cluster(tmp_path, settings=settings, nodes=1)).nodes[0]
        else:
            node = stack.enter_context(running_cluster(tmp_path, store, nodes=1, settings=settings)).nodes[0]
        files, is_done = stack.enter_context(Client(node.origin, node.keys["alice"])), Event()
        editions = [f"edition-{number}" for number in range(sized(40, 400))]
        for edition in editions:
            for name in ("sub/f", edition, f"sub/{edition}"):
                files.write(f"/staging/{edition}/{name}", edition.encode().ljust(LARGE if name == "sub/f" else 0))
        files.move(f"/staging/{editions[0]}", "/web/site", replace_directory=True)

        def publish_all(own):
            try:
                for edition in own:
                    files.move(f"/staging/{edition}", "/web/site", replace_directory=True)
                    if edition == editions[len(editions) // 2]:
                        files.set_policy("/web", history={"keep": 0})  # the old trees are destroyed from now on
            finally:
                is_done.set()

        def keep_reading(read):
            while not is_done.is_set():
                for body in read():
                    assert len(set(re.findall(rb"edition-\d+", body))) == 1, (read.__name__, body[:2000])

        readers = [partial(keep_reading, each) for each in _readers(node, stack)]
        at_once([*readers, partial(publish_all, editions[1::2]), partial(publish_all, editions[2::2])])


def test_links_and_grants_stay_and_the_answer_names_what_has_ended(daemon, files, bob, nobody, home):
    new, site = f"{home}/new", f"{home}/site"
    files.change(home, mode=0o700)
    publish(files, new, site)
    files.set_grants(site, {"user:bob": "read"})
    kept = urlsplit(files.share(site, max_uses=10).url).path
    files.mkdir(new, private=True)
    ended = urlsplit(files.share(new).url).path
    moved = publish(files, new, site, b"second edition")
    assert ([str(each) for each in moved.loses], moved.links_ended) == ([f"alice's link to {new}"], 1)
    assert [str(each) for each in moved.gains] == [f"alice's link to {site}", "user:bob"]
    assert nobody.request("GET", ended).status == 404
    assert files.stat(site).is_private
    for content in (b"third edition", b"fourth edition"):
        publish(files, new, site, content)
        assert content in nobody.request("GET", kept).body
        assert bob.content(f"{site}/f") == content


def test_the_feed_tells_each_reader_to_drop_the_old_tree(files, alice, bob, home):
    files.change(home, mode=0o700)
    publish(files, f"{home}/new", f"{home}/site")
    files.set_grants(f"{home}/site", {"user:bob": "read"})
    files.write(f"{home}/new/f", b"")
    readers = Reader(alice, home), Reader(bob, f"{home}/site"), Reader(alice, f"{home}/site/f")
    files.move(f"{home}/new", f"{home}/site", replace_directory=True)
    assert [each.lines(home) for each in readers] == [
        ["deleted /site", "moved /new /site"],
        ["deleted /site", "rescan /site"],
        ["rescan /site/f", "rescan /site/f"],
    ]


def test_only_the_holder_of_a_lock_publishes(files, home):
    new, site = f"{home}/new", f"{home}/site"
    publish(files, new, site)
    with files.lock(site) as lock:
        for content in (b"2", b"3"):
            with pytest.raises(ResourceLocked):
                publish(files, new, site)
            publish(lock.files, new, site, content)
    publish(files, new, site)


def test_versioning_refuses_it(start_daemon):
    daemon = start_daemon(s3_settings())
    with Client(daemon.origin, daemon.keys["alice"]) as files:
        publish(files, "/new", "/site")
        s3_client(daemon, "carol").put_bucket_versioning(
            Bucket="site", VersioningConfiguration={"Status": "Enabled"}
        )
        with pytest.raises(Conflict, match="versioning"):
            publish(files, "/new", "/site")


def test_the_option_is_refused_without_a_move_or_with_attributes(alice, home):
    path = alice.made(f"{home}/new")
    assert alice.patch(path, replace_directory=True, mode="0700").status == 400
    assert alice.patch(path, replace_directory=True, name="site", mode="0700").status == 400


def test_a_lost_response_is_reported_and_does_not_publish_the_next_source(files, alice, home, monkeypatch):
    send = ConnectionPool.send

    def lose_response(pool, request):
        response = send(pool, request)
        if request.method != "PATCH":
            return response
        response.read()
        alice.stored(f"{home}/new/unfinished")
        raise ConnectionFailed("the line is down", sent=True)

    monkeypatch.setattr(ConnectionPool, "send", lose_response)
    with pytest.raises(CallFSError, match="may have taken effect"):
        publish(files, f"{home}/new", f"{home}/site")
    assert [each.name for each in files.list(f"{home}/site")] == ["f"]
