"""The change feed over HTTP."""

import itertools
import json
import random
import re
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import datetime
from functools import partial
from operator import methodcaller

import pytest

from callfs.client import Client, CursorExpired
from tests.support import tus
from tests.support.caller import Caller
from tests.support.cluster import WITH_SFTP, at_once, running_cluster
from tests.support.daemon import callfs
from tests.support.feed import SHORT_FEED, Reader, changes_target, page
from tests.support.forking import begin, child_environment
from tests.support.raftcluster import running_raft_cluster
from tests.support.sftp import sftp_settings
from tests.support.waiting import eventually
from tests.support.websocket import WebSocket, websocket_target
from tests.tiers import sized


def move(client, source, destination):
    assert client.patch(source, destination=destination, overwrite=True).status == 200


def chmod(client, path, mode):
    assert client.patch(path, mode=mode).status == 200
    return path


def remove(client, path):
    assert client.delete(path, "recursive=true").status == 204


def requests_in_flight(daemon):
    """Return the number of requests in flight, apart from this one."""
    client = daemon.client("carol")
    text = client.request("GET", "/metrics").body.decode()
    client.close()
    return int(float(re.search(r"^callfs_http_requests_in_progress (\S+)", text, re.MULTILINE)[1])) - 1


def start_poll(daemon, client, path, **query):
    """Start a long poll on a daemon that serves nobody else, and return its connection."""
    before = requests_in_flight(daemon)
    wire = client.connect()
    wire.send_request("GET", changes_target(path, **{"wait": 300, **query}), client.authorization())
    eventually(lambda: requests_in_flight(daemon) > before, what="the start of the poll")
    return wire


def test_filters(alice, home):
    alice.stored(f"{home}/old/a.mp4")
    start = page(alice, home)["cursor"]
    alice.stored(f"{home}/new/a.MP4")
    alice.stored(f"{home}/new/a.MP4")
    alice.stored(f"{home}/b.mov.part")
    move(alice, f"{home}/b.mov.part", f"{home}/b.mov")
    move(alice, f"{home}/b.mov", f"{home}/b.done")
    chmod(alice, f"{home}/new", "0700")
    remove(alice, f"{home}/old")

    def lines(query):
        changes = alice.request("GET", f"{changes_target(home, cursor=start)}&{query}").json()["changes"]
        return [f"{each['kind']} {each['path'].removeprefix(home)}" for each in changes]

    assert lines("name=*.%7Bmp4,mov%7D") == [
        *("created /new/a.MP4", "modified /new/a.MP4", "moved /b.mov", "moved /b.done"),
        *("rescan /new", "deleted /old"),
    ]
    assert lines("kind=modified,deleted") == ["modified /new/a.MP4", "rescan /new", "deleted /old"]
    assert lines("kind=modified&kind=deleted") == lines("kind=modified,deleted")
    assert lines("kind=created&name=*.mp4") == ["created /new/a.MP4", "rescan /new"]
    assert lines("kind=moved&limit=1") == ["moved /b.mov"]
    for query in ({"kind": "create"}, {"kind": ""}, {"name": ""}, {"name": "new/*.mp4"}, {"name": "[a"}):
        assert alice.request("GET", changes_target(home, **query)).status == 400


def test_a_filtered_watch_waits_for_its_change(daemon, alice, home):
    with Client(daemon.origin, daemon.keys["alice"]) as files, ThreadPoolExecutor() as pool:
        waiting = pool.submit(next, files.watch(home, kinds=["created"], name="*.mp4"))
        alice.stored(f"{home}/a.txt")
        assert alice.delete(f"{home}/a.txt").status == 204
        alice.stored(f"{home}/a.mp4")
        assert waiting.result(20).path == f"{home}/a.mp4"


def test_kinds_and_fields(alice, home):
    reader = Reader(alice, home)
    etag = alice.put(f"{home}/d/é f", b"12345")["ETag"]
    directory, file = reader.changes()
    assert (directory["kind"], directory["path"], directory["type"]) == ("created", f"{home}/d", "directory")
    assert not {"size", "etag", "old_path"} & directory.keys()
    assert datetime.fromisoformat(file.pop("time")) == datetime.fromisoformat(
        alice.head(f"{home}/d/é f")["X-CallFS-MTime"]
    )
    assert page(alice, home, cursor=file.pop("cursor"))["changes"] == []
    assert file == {
        "kind": "created",
        "path": f"{home}/d/é f",
        "type": "file",
        "user": "alice",
        "size": 5,
        "etag": etag,
    }
    alice.put(f"{home}/d/é f", b"new")
    chmod(alice, f"{home}/d/é f", "0600")
    chmod(alice, f"{home}/d", "0775")
    move(alice, f"{home}/d", f"{home}/e")
    alice.stored(f"{home}-sibling")
    remove(alice, f"{home}/e")
    assert reader.lines(home) == [
        "modified /d/é f",
        "attributes /d/é f",
        "attributes /d",
        "moved /d /e",
        "deleted /e",
    ]


def test_pages(alice, home):
    start = page(alice, home)["cursor"]
    paths = [alice.stored(f"{home}/{number}") for number in range(5)]
    first = page(alice, home, cursor=start, limit=3)
    second = page(alice, home, cursor=first["cursor"], limit=3)
    assert (first["more"], second["more"]) == (True, False)
    assert [[each["path"] for each in read["changes"]] for read in (first, second)] == [paths[:3], paths[3:]]


def test_moves_across_the_edge_of_the_view(alice, home):
    watched = f"{home}/top/in"
    reader = Reader(alice, watched)
    alice.stored(f"{home}/out/file")
    alice.stored(f"{home}/out/tree/file")
    alice.made(watched)
    for name in ("file", "tree"):
        move(alice, f"{home}/out/{name}", f"{watched}/{name}")
        move(alice, f"{watched}/{name}", f"{home}/out/{name}")
    assert reader.lines(watched) == ["created", "created /file", "deleted /file", "rescan /tree", "deleted /tree"]
    move(alice, f"{home}/top", f"{home}/away")
    move(alice, f"{home}/away", f"{home}/top")
    chmod(alice, f"{home}/top", "0775")
    chmod(alice, f"{home}/top", "0700")
    remove(alice, f"{home}/top")
    assert reader.lines(watched) == ["rescan"] * 4


def test_private_directories(alice, bob, carol, home):
    bobs, alices, carols = (Reader(each, home) for each in (bob, alice, carol))
    vault = chmod(alice, alice.made(f"{home}/vault"), "0700")
    alice.stored(f"{vault}/sub/secret")
    move(alice, alice.stored(f"{home}/public"), f"{vault}/hidden")
    move(alice, f"{vault}/hidden", f"{home}/shown")
    start = ["created /vault", "rescan /vault"]
    everything = [*start, "created /vault/sub", "created /vault/sub/secret", "created /public"]
    everything += ["moved /public /vault/hidden", "moved /vault/hidden /shown"]
    assert alices.lines(home) == carols.lines(home) == everything
    assert bobs.lines(home) == [*start, "created /public", "deleted /public", "created /shown"]
    assert bob.request("GET", changes_target(f"{vault}/sub")).refused(403, "PERMISSION_DENIED")


@pytest.mark.parametrize("ending", ["moved", "deleted"])
def test_a_reused_path_reveals_nothing(alice, bob, carol, home, ending):
    vault = chmod(alice, alice.made(f"{home}/vault"), "0700")
    bobs, carols = Reader(bob, home), Reader(carol, home)
    alice.stored(f"{vault}/secret")
    move(alice, vault, f"{home}/other") if ending == "moved" else remove(alice, vault)
    bob.made(vault)
    assert "secret" not in json.dumps(bobs.changes())
    assert "created /vault/secret" in carols.lines(home)


def test_a_guessed_path_reveals_nothing(alice, bob, home):
    vault = chmod(alice, alice.made(f"{home}/vault"), "0700")
    cursor = page(bob, home)["cursor"]
    remove(alice, alice.made(f"{vault}/guess"))
    assert page(bob, f"{vault}/guess/below", cursor=cursor)["changes"] == []


def test_closing_a_directory_hides_its_past(alice, bob, home):
    directory = alice.made(f"{home}/d")
    reader = Reader(bob, directory)
    alice.stored(f"{directory}/secret")
    chmod(alice, directory, "0700")
    assert reader.lines(home) == ["rescan /d"]


def test_a_move_from_a_path_that_is_now_private_is_a_rescan(alice, bob, home):
    """The changes below the old path are hidden, so ``moved`` would leave the reader without those entries."""
    reader = Reader(bob, home)
    alice.stored(f"{home}/a/file")
    move(alice, f"{home}/a", f"{home}/b")
    chmod(alice, alice.made(f"{home}/a"), "0700")
    assert reader.lines(home) == ["created /a", "rescan", "created /a", "rescan /a"]


def test_a_move_that_opens_a_directory_is_a_rescan_for_others(alice, bob, home):
    alice.stored(f"{home}/d/a/file")
    chmod(alice, f"{home}/d/a", "0700")
    alices, bobs = Reader(alice, home), Reader(bob, home)
    assert alice.patch(f"{home}/d/a", name="b", mode="0755").status == 200
    assert (alices.lines(home), bobs.lines(home)) == (["moved /d/a /d/b"], ["rescan /d"])


def test_bad_parameters(alice, home):
    cursor = page(alice, home)["cursor"]
    bad = {
        "cursor": ["", "x", cursor[:-1], f"0{cursor}", f"{'9' * 30}{cursor}", f"{cursor}\n"],
        "wait": ["", "-1", "301", "nan", "1e2", "soon"],
        "limit": ["0", "1001", "x"],
    }
    for name, values in bad.items():
        for value in values:
            answer = alice.request("GET", changes_target(home, **{name: value}))
            assert answer.refused(400, "BAD_REQUEST"), (name, value)
            assert name in answer.json()["message"]


def test_foreign_cursors(alice, home):
    position, _, checksum = page(alice, home)["cursor"].partition("-")
    for cursor in (f"{position}-{'0' * 16}", f"{int(position) + 10**9}-{checksum}", f"0-{checksum}"):
        assert alice.request("GET", changes_target(home, cursor=cursor, wait=30)).refused(410, "CURSOR_EXPIRED")


def test_long_polls(start_daemon):
    """A poll outlasts the idle timeouts, is not reported as slow, and ends with its client or the daemon."""
    daemon = start_daemon(
        {"server": {"read_timeout": "300ms", "write_timeout": "300ms"}, "log": {"slow_request": "200ms"}}
    )
    alice = daemon.client("alice")
    with start_poll(daemon, alice, "/in") as waiting, start_poll(daemon, alice, "/quiet") as quiet:
        assert page(alice, "/quiet", wait=0.7)["changes"] == []
        alice.stored("/elsewhere")
        alice.made("/in")
        assert [each["path"] for each in waiting.read_answer().json()["changes"]] == ["/in"]
        start_poll(daemon, alice, "/abandoned").close()
        eventually(lambda: requests_in_flight(daemon) == 1, what="the end of the abandoned poll")
        present = page(alice, "/")["cursor"]
        daemon.signal(signal.SIGTERM)
        assert quiet.read_answer().json() == {"changes": [], "cursor": present, "more": False}
    assert daemon.wait_ended(within_seconds=10) == 0
    slow = [each for each in daemon.events() if each.get("event") == "slow_request"]
    assert not [each for each in slow if "changes" in each["route"]]


def test_a_poll_loses_revoked_access(start_daemon):
    daemon = start_daemon()
    alice, bob, carol = (daemon.client(user) for user in ("alice", "bob", "carol"))
    vault = chmod(alice, alice.made("/vault"), "0700")
    with start_poll(daemon, bob, "/") as removed, start_poll(daemon, carol, "/") as demoted:
        del daemon.settings["auth"]["api_key_users"]["bob"]
        daemon.write_config({"auth": {"admins": []}})
        daemon.signal(signal.SIGHUP)
        eventually(lambda: bob.get("/").status == 401, what="the reload")
        alice.stored(f"{vault}/secret")
        alice.stored("/public")
        assert removed.read_answer().status == 401
        assert [each["path"] for each in demoted.read_answer().json()["changes"]] == ["/public"]


def test_a_new_member_of_a_group_sees_no_earlier_changes(start_daemon):
    daemon = start_daemon()
    with Client(daemon.origin, daemon.keys["carol"]) as admin, closing(daemon.client("bob")) as bob:
        assert callfs("group", "add", "team", "alice", "-c", str(daemon.config_path)).returncode == 0
        cursor = bob.request("GET", "/v1/changes/").json()["cursor"]
        admin.create_share("/share", {"group:team": "write"})
        admin.write("/share/earlier", b"")
        admin.remove("/share/earlier", permanent=True)
        assert callfs("group", "add", "team", "bob", "-c", str(daemon.config_path)).returncode == 0
        admin.write("/share/later", b"")
        changes = bob.request("GET", f"/v1/changes/share?cursor={cursor}").json()["changes"]
        assert {each["path"] for each in changes} - {"/share"} == {"/share/later"}


def test_client_follows_the_feed_across_a_crash(start_daemon):
    daemon = start_daemon()
    outages = []
    with Client(daemon.origin, daemon.keys["alice"]) as files, ThreadPoolExecutor(1) as thread:
        changes = files.watch("/", on_outage=outages.append)
        files.write("/before", b"1")
        daemon.kill()
        following = thread.submit(lambda: list(itertools.islice(changes, 2)))
        eventually(lambda: outages, what="a failed attempt")
        daemon.start()
        files.move("/before", "/after")
        first, second = following.result(30)
        assert (first.kind, first.size, second.old_path, second.path) == ("created", 1, "/before", "/after")
        assert next(files.watch("/", first.cursor)) == second
        with pytest.raises(CursorExpired):
            files.watch("/", "1-" + "0" * 16)


def test_watch_command(daemon, alice, home, tmp_path):
    environment = {"CALLFS_CLIENT_URL": daemon.origin, "CALLFS_CLIENT_KEY": alice.key}

    def watch(*options, lines):
        out, err = tmp_path / "out", tmp_path / "err"
        with out.open("w") as stdout, err.open("w") as stderr:
            command = [sys.executable, "-m", "callfs", "watch", home, *options]
            process = begin(
                command, stdout=stdout.fileno(), stderr=stderr.fileno(), environment=child_environment(environment)
            )
        try:
            eventually(lambda: out.read_text().count("\n") == lines, what="flushed output")
            process.send_signal(signal.SIGINT)
            assert process.wait(10) == 130
        finally:
            process.kill()
        return out.read_text().splitlines(), err.read_text()

    cursor = page(alice, home)["cursor"]
    move(alice, alice.stored(f"{home}/a"), f"{home}/line\u2028break")
    expected = page(alice, home, cursor=cursor)["changes"]
    text, messages = watch("--cursor", cursor, lines=2)
    assert text[1].split()[2:] == ["moved", "alice", f"{home}/a", "->", f"{home}/line?break"]
    assert "to resume, use --cursor" in messages
    alice.stored(f"{home}/b")
    (line,), _ = watch("--json", "--cursor", expected[1]["cursor"], lines=1)
    assert json.loads(line) == page(alice, home, cursor=expected[1]["cursor"])["changes"][0]
    expired = callfs("watch", "--cursor", "1-" + "0" * 16, environment=environment)
    assert (expired.returncode, expired.stdout) == (1, "")
    assert "cursor" in expired.stderr


def random_operations(client, seed, count):
    """Change a small set of paths through every front end. Many operations conflict and are refused."""
    chance = random.Random(seed)

    def path():
        return "/" + "/".join(chance.choice("abc") for _ in range(chance.randint(1, 3)))

    def file():
        return f"{path()}/{chance.choice('xy')}"

    def content():
        return chance.randbytes(chance.randint(1, 2000))

    def by_tus():
        data = content()
        return tus.create(client, len(data), body=data, path=file(), overwrite="true")

    def by_websocket():
        with WebSocket(client, websocket_target(file(), "mode=upload")) as socket:
            if socket.open:
                socket.send(content())
                socket.close()
                while socket.receive().close_code is None:
                    pass
            return socket.answer

    def dav(method, make):
        return client.request(method, f"/dav{make()}", None, {"Destination": f"/dav{make()}"})

    def sftp(method, *arguments):
        return client.try_sftp(methodcaller(method, *arguments))

    operations = [
        lambda: client.put(file(), content()),
        lambda: client.put(file(), content()),
        lambda: client.put(file(), b"", f"copy_from={file()}"),
        lambda: client.post(f"{path()}/"),
        lambda: client.patch(path(), destination=path(), overwrite=True, create_parents=True),
        lambda: client.patch(file(), destination=file(), overwrite=True, create_parents=True),
        lambda: client.patch(file(), mode="0640"),
        lambda: client.delete(chance.choice([path, file])(), "recursive=true"),
        lambda: client.request("PUT", f"/dav{file()}", content()),
        lambda: client.request("MKCOL", f"/dav{path()}"),
        lambda: client.request("DELETE", f"/dav{file()}"),
        lambda: dav("MOVE", path),
        lambda: dav("COPY", chance.choice([path, file])),
        by_tus,
        by_websocket,
        lambda: sftp("write_file", file(), content(), chance.choice(["wb", "r+b", "ab"])),
        lambda: sftp(chance.choice(["mkdir", "rmdir"]), path()),
        lambda: sftp("posix_rename", *chance.choice([(path(), path()), (file(), file())])),
        lambda: sftp("remove", file()),
    ]
    for _ in range(count):
        answer = chance.choice(operations)()
        assert answer.status != 500, answer.body
    client.close()


def replay(changes):
    """Apply changes, each of which must fit the tree so far. Return the sizes and entity tags by path."""
    tree = {}

    def cut(top):
        return {path.removeprefix(top): tree.pop(path) for path in list(tree) if f"{path}/".startswith(f"{top}/")}

    for change in changes:
        kind, path, state = change["kind"], change["path"], (change.get("size", 0), change.get("etag"))
        parent = path.rpartition("/")[0]
        assert not parent or tree[parent] == (0, None), change
        if kind == "moved":
            assert tree[change["old_path"]] == state, change
            moved = cut(change["old_path"])
            assert path not in tree, change
            tree |= {path + rest: each for rest, each in moved.items()}
        elif kind == "deleted":
            assert cut(path)[""] == state, change
        else:
            assert (path in tree) == (kind != "created"), change
            tree[path] = state
    return tree


@pytest.mark.slow
@pytest.mark.parametrize("store", ["sqlite", "postgres", "redis", "raft"])
@pytest.mark.full_if(store=["postgres", "redis"])
def test_replaying_the_feed_reproduces_the_tree(store, start_daemon, tmp_path):
    with ExitStack() as stack:
        if store == "sqlite":
            nodes = [start_daemon({"server": {"workers": 2}, **sftp_settings()})]
        elif store == "raft":
            nodes = stack.enter_context(running_raft_cluster(tmp_path, settings=WITH_SFTP)).nodes
        else:
            nodes = stack.enter_context(running_cluster(tmp_path, store, nodes=2, settings=WITH_SFTP)).nodes
        admins = [node.client("carol") for node in nodes]
        eventually(
            lambda: all(each.request("GET", "/v1/changes/").status == 200 for each in admins), what="the feed"
        )
        start = page(admins[0], "/")["cursor"]

        def follow():
            """Read while the writers run, from each node in turn."""
            cursor, changes, clients = start, [], itertools.cycle(admins)
            while not changes or changes[-1]["path"] != "/end":
                read = page(next(clients), "/", cursor=cursor, wait=20, limit=25)
                assert read["changes"]
                cursor, changes = read["cursor"], changes + read["changes"]
            return changes

        with ThreadPoolExecutor(1) as thread:
            following = thread.submit(follow)
            count = sized(50, 1000)
            at_once(
                [
                    partial(random_operations, Caller(nodes[seed % len(nodes)], "alice"), seed, count)
                    for seed in range(4)
                ]
            )
            nodes[-1].client().stored("/end")
            changes = following.result(60)
        listed = admins[0].directory("/", recursive="true", limit=10_000).json()["items"]
        assert replay(changes) == {each["path"]: (each["size"], each["etag"]) for each in listed}
        assert {"created", "modified", "moved", "deleted"} <= {each["kind"] for each in changes}
        again = Reader(admins[-1], "/")
        again.cursor = start
        assert again.changes() == changes


def test_an_extended_cursor_turns_another_view_into_a_rescan(daemon, home):
    with Client(daemon.origin, daemon.keys["alice"]) as own, Client(daemon.origin, daemon.keys["carol"]) as admin:
        start = own.changes(home, rescan=True)
        assert start.store_id == admin.changes(rescan=True).store_id is not None
        own.mkdir(f"{home}/new")
        page = own.changes(home, start.cursor, rescan=True)
        assert [each.kind for each in page.changes] == ["created"]
        assert not own.changes(home, page.changes[0].cursor, rescan=True).changes
        page = admin.changes(home, start.cursor, wait_seconds=60, rescan=True)
        assert [(each.kind, each.path) for each in page.changes] == [("rescan", home)]
        assert not admin.changes(home, page.cursor, rescan=True).changes


@pytest.mark.slow
def test_restarts_change_the_epoch_and_keep_cursors_valid(start_daemon):
    daemon = start_daemon({"server": {"workers": 2}})
    daemon.client().stored("/first")
    first = page(daemon.client(), "/", rescan="true")
    assert "epoch" not in page(daemon.client(), "/")
    released, _, epoch = first["cursor"].rpartition(".")
    assert {page(daemon.client(), "/", rescan="true")["epoch"] for _ in range(6)} == {epoch}
    unknown = changes_target("/", cursor=f"{released}.1-{'0' * 16}", rescan="true", wait=30)
    assert daemon.client().request("GET", unknown).refused(410, "CURSOR_EXPIRED")

    def kinds(cursor):
        read = page(daemon.client(), "/", cursor=cursor, rescan="true")
        assert read["cursor"].endswith(f".{read['epoch']}")
        assert read["epoch"] != epoch
        return [each["kind"] for each in read["changes"]]

    daemon.terminate()
    daemon.start()
    daemon.client().stored("/second")
    assert kinds(first["cursor"]) == kinds(released) == ["created"]
    daemon.terminate()
    daemon.start(launcher=SHORT_FEED)
    eventually(lambda: kinds(first["cursor"]) == ["rescan"], what="the trimming")
    assert kinds(released) == ["rescan"]


@pytest.mark.slow
def test_a_poll_that_outlasts_the_start_of_another_node_has_the_new_epoch(tmp_path):
    with running_cluster(tmp_path, "redis", nodes=2) as cluster, ThreadPoolExecutor(1) as thread:
        staying, restarting = cluster.nodes
        first = page(staying.client(), "/", rescan="true")
        poll = thread.submit(page, staying.client(), "/new", cursor=first["cursor"], rescan="true", wait=60)
        restarting.terminate()
        restarting.start()
        restarting.client().stored("/new")
        assert poll.result(30)["epoch"] == page(restarting.client(), "/", rescan="true")["epoch"] != first["epoch"]
