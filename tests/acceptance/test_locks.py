"""The locks of the REST API with tokens, across restarts, and in a cluster with workers."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import pytest

from callfs.client import AuthenticationFailed, Client, FileNotFound, ResourceLocked
from callfs.client.tree_copies import TreeCopy
from tests.support import tus
from tests.support.raftcluster import running_raft_cluster
from tests.support.s3_api import KEY_SECRET
from tests.support.waiting import eventually

LOCK_INFO = b'<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>'


def test_a_token_names_a_lock(start_daemon):
    daemon = start_daemon({"auth": {"key_secret": KEY_SECRET}})
    with Client(daemon.origin, daemon.keys["alice"]) as files, closing(daemon.client(None)) as encoder:
        files.mkdir("/media")
        with Client(daemon.origin, files.create_key(signing=True, path="/media").key) as signer:
            prefix = f"/t/{signer.token('/media/', ['create', 'delete'], max_size=9).token}"
        with files.lock("/media") as lock:
            headers = {"X-CallFS-Lock": lock.id}
            assert encoder.request("PUT", f"{prefix}/v1/files/media/a", b"a").status == 423
            assert encoder.request("PUT", f"{prefix}/v1/files/media/a", b"a", headers).status == 201
            assert encoder.request("DELETE", f"{prefix}/v1/locks/media?id={lock.id}").status == 403
        for method, name in (("PUT", "b"), ("DELETE", "a")):
            answer = encoder.request(method, f"{prefix}/v1/files/media/{name}", b"", headers)
            assert answer.json()["code"] == "LOCK_LOST"


def test_a_holder_and_a_waiter_outlast_a_restart(start_daemon):
    daemon = start_daemon()
    with Client(daemon.origin, daemon.keys["alice"]) as files, ThreadPoolExecutor() as threads:

        def wait():
            with files.lock("/job", wait_seconds=60):
                return files.read("/job")

        with files.lock("/job", create=True, ttl_seconds=120) as lock:
            waiter = threads.submit(wait)
            with pytest.raises(ResourceLocked), files.lock("/job", wait_seconds=0.3):
                pass
            assert daemon.terminate() == 0
            daemon.start()
            lock.files.write("/job", b"done")
        assert waiter.result(60) == b"done"


def test_a_waiter_whose_key_is_revoked_gets_nothing(start_daemon):
    daemon = start_daemon()
    with Client(daemon.origin, daemon.keys["alice"]) as files, ThreadPoolExecutor() as threads:
        key = files.create_key()

        def wait():
            with Client(daemon.origin, key.key) as worker, worker.lock("/job"):
                pytest.fail("a revoked key has got the lock")

        with files.lock("/job", create=True):
            waiter = threads.submit(wait)
            with pytest.raises(ResourceLocked), files.lock("/job", wait_seconds=0.5):
                pass
            files.revoke_key(key.id)
        assert isinstance(waiter.exception(20), AuthenticationFailed)


@pytest.mark.slow
def test_workers_on_all_nodes_do_each_job_once(tmp_path):
    names, done = [f"{number:02}" for number in range(12)], []

    def work(files):
        for name in names:
            with suppress(FileNotFound), files.lock(f"/inbox/{name}") as lock:
                done.append(name)
                lock.files.write(f"/scratch/{lock.id}/film", files.read(lock.path))
                lock.files.move(f"/scratch/{lock.id}", f"/films/{name}")
                lock.files.remove(lock.path)

    with ExitStack() as stack:
        cluster = stack.enter_context(running_raft_cluster(tmp_path, settings={"server": {"workers": 2}}))
        clients = [stack.enter_context(Client(node.origin, node.keys["alice"])) for node in cluster.nodes]
        for name in names:
            clients[0].write(f"/inbox/{name}", name.encode())
        with ThreadPoolExecutor() as threads:
            list(threads.map(work, clients))
        assert done == names
        assert [entry.name for entry in clients[0].list("/films")] == names


def test_no_change_ignores_a_lost_lock(start_daemon):
    daemon = start_daemon()
    with Client(daemon.origin, daemon.keys["alice"]) as files, closing(daemon.client()) as raw:
        files.write("/d/file", b"old")
        with files.lock("/d") as lock:
            lost = {"X-CallFS-Lock": lock.id}
            upload = tus.begun(raw, 1, lost, path="/d/upload")
        cursor = files.changes().cursor
        json, offset = {"Content-Type": "application/json"}, {"Upload-Offset": "0", "Tus-Resumable": "1.0.0"}
        properties = b'<propertyupdate xmlns="DAV:"><set><prop><a xmlns="x:">b</a></prop></set></propertyupdate>'
        for method, target, body, headers in (
            ("PUT", "/v1/files/d/large", bytes(300_000), {}),
            ("POST", "/v1/files/d/new/", b"", {}),
            ("PUT", "/v1/files/d/copy?copy_from=/d/file", b"", {}),
            ("PATCH", "/v1/files/d/file", b'{"name": "moved"}', json),
            ("PATCH", "/v1/files/d/file", b'{"content_type": "a/b"}', json),
            ("DELETE", "/v1/files/d?recursive=true&permanent=true", b"", {}),
            ("POST", "/v1/locks/d/lock?create=true", b"", {}),
            ("PATCH", upload, b"x", offset | {"Content-Type": "application/offset+octet-stream"}),
            ("MKCOL", "/dav/d/new", b"", {}),
            ("PROPPATCH", "/dav/d/file", properties, {}),
            ("COPY", "/dav/d", b"", {"Destination": "/dav/e", "Depth": "0"}),
        ):
            assert raw.request(method, target, body, headers | lost).status == 412, (method, target)
        assert not files.changes("/", cursor).changes


@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.parametrize("obstacle", ["the file", "its name"])
def test_the_log_shows_the_wait_for_a_lock(start_daemon, workers, obstacle):
    daemon = start_daemon({"log": {"slow_request": 0.2}, "server": {"workers": workers}})
    with closing(daemon.client()) as alice:
        alice.made("/d")
        if obstacle == "the file":
            assert alice.request("POST", "/v1/locks/d/job?create=true").status == 200
        else:
            assert alice.request("LOCK", "/dav/d", LOCK_INFO, {"Depth": "0"}).status == 200
        waiter = alice.request("POST", "/v1/locks/d/job?create=true&wait=0.5", None, {"X-Request-ID": "waiter"})
        assert waiter.status == 423

    def logged(name):
        return [each for each in daemon.events() if (each.get("event"), each.get("client_request_id")) == name]

    (event,) = eventually(lambda: logged(("request", "waiter")), what="the request is logged")
    assert event["lock_seconds"] > 0
    assert not logged(("slow_request", "waiter"))


def test_webdav_and_background_copies_name_a_lock(start_daemon):
    daemon = start_daemon()
    with Client(daemon.origin, daemon.keys["alice"]) as files, closing(daemon.client()) as dav:
        files.write("/source/a", b"a")
        files.write("/out/file", b"old")
        with files.lock("/out") as lock:
            copy = TreeCopy(lock.files, "/source", "/out/background")
            assert copy.start("keep", stop_on_error=True, jobs=None)
            assert copy.wait().problems == []
            changes = [
                (method, f"/dav{source}", None, {"X-CallFS-Lock": lock.id, "Destination": f"/dav/out/{name}"})
                for method, source, name in (
                    ("COPY", "/source", "tree"),
                    ("COPY", "/source/a", "file"),
                    ("MOVE", "/out/background", "moved"),
                )
            ]
            assert [dav.request(*each).status for each in changes] == [201, 204, 201]
        files.mkdir("/out/background")
        assert [dav.request(*each).status for each in changes] == [412] * 3
        assert [entry.name for entry in files.list("/out")] == ["background", "file", "moved", "tree"]
