"""Locks in REST and in the Python clients."""

import asyncio
import socket
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from callfs.client import (
    AsyncClient,
    BadRequest,
    Client,
    ConnectionFailed,
    FileNotFound,
    LockLost,
    PermissionDenied,
    ResourceLocked,
    resumed_uploads,
)
from callfs.client.connections import ConnectionPool
from callfs.client.tree_copies import TreeCopy
from tests.support.waiting import eventually


@pytest.fixture
def film(files, home):
    return files.write(f"{home}/film", b"film").path


def end(alice, lock):
    """End a lock behind its holder's back."""
    assert alice.request("DELETE", f"/v1/locks{lock.path}?id={lock.id}").status == 204


def is_free(files, path):
    try:
        with files.lock(path, wait_seconds=0):
            return True
    except ResourceLocked:
        return False


def test_the_holder_publishes_and_consumes_the_source(files, home, film):
    with files.lock(film) as lock:
        assert not is_free(files, film)
        lock.files.write(f"{home}/scratch/out", b"converted")
        lock.files.move(f"{home}/scratch", f"{home}/published")
        lock.files.remove(film)
        lock.files.mkdir(f"{home}/afterwards")
    with pytest.raises(FileNotFound), files.lock(film):
        pass
    with files.lock(film, create=True):
        assert files.read(film) == b""


def test_no_change_succeeds_after_the_loss(files, alice, home, film):
    files.write(f"{home}/tree/a", b"a")
    with pytest.raises(LockLost, match="was lost"), files.lock(film) as lock:  # noqa: PT012
        end(alice, lock)
        for change in (
            lambda: lock.files.write(f"{home}/new", b"x"),
            lambda: lock.files.mkdir(f"{home}/new"),
            lambda: lock.files.copy(film, f"{home}/new"),
            lambda: lock.files.move(f"{home}/tree", f"{home}/new"),
            lambda: lock.files.change(film, mode=0o600),
            lambda: lock.files.remove(film),
        ):
            with pytest.raises(LockLost, match="nothing was changed"):
                change()
        copy = TreeCopy(lock.files, f"{home}/tree", f"{home}/new")
        assert copy.start("keep", stop_on_error=False, jobs=None)
        assert [type(error) for _, error in copy.wait().problems] == [LockLost]
        with pytest.raises(BadRequest, match="X-CallFS-Lock isn't supported"):
            lock.files.erase(film)
    assert [entry.name for entry in files.list(home)] == ["film", "tree"]


@pytest.mark.parametrize("is_resumable", [False, True])
def test_a_loss_during_an_upload(files, alice, home, film, monkeypatch, is_resumable):
    if is_resumable:
        monkeypatch.setattr(resumed_uploads, "MAX_REQUEST_BYTES", 2**20)
    sent = []

    def progress(count):
        sent.append(count)
        if sum(sent) - count < 20 * 2**20 <= sum(sent):  # more than the sockets buffer
            end(alice, lock)

    with pytest.raises(LockLost, match="nothing was changed"), files.lock(film) as lock:
        lock.files.write(f"{home}/out", bytes(24 * 2**20), progress=progress)
    assert not files.exists(f"{home}/out")


def test_a_waiter_gets_a_released_lock_with_one_request(files, film, sent):
    def wait():
        with files.lock(film):
            return True

    with ThreadPoolExecutor() as threads:
        with files.lock(film):
            sent.clear()
            waiter = threads.submit(wait)
            eventually(lambda: sent, what="the waiter has asked")
        assert waiter.result(20)
    assert [request.method for request in sent].count("POST") == 1


def test_a_waiter_gets_the_lock_of_a_dead_holder(files, alice, film, sent):
    dead = alice.request("POST", f"/v1/locks{film}?ttl=1").json()
    with files.lock(film):
        assert [request.method for request in sent].count("POST") == 1
        assert alice.request("PATCH", f"/v1/locks{film}?id={dead['id']}").json()["code"] == "LOCK_LOST"


def test_renewals_keep_the_lock(files, film):
    with files.lock(film, ttl_seconds=3), pytest.raises(ResourceLocked), files.lock(film, wait_seconds=4):
        pass


@pytest.mark.parametrize("transport", ["http"], indirect=True)
def test_a_waiter_that_has_left_gets_nothing(daemon, files, film):
    with files.lock(film), socket.create_connection(("127.0.0.1", daemon.port)) as waiter:
        head = f"POST /v1/locks{film}?wait=300&ttl=3600 HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n"
        waiter.sendall(f"{head}Authorization: Bearer {daemon.keys['alice']}\r\n\r\n".encode())
        with pytest.raises(ResourceLocked), files.lock(film, wait_seconds=0.3):
            pass
    with files.lock(film, wait_seconds=5):
        pass
    assert is_free(files, film)


def test_a_lost_response_leaves_no_lock_behind(files, film, monkeypatch):
    send, lost = ConnectionPool.send, []

    def lose_first(pool, request):
        response = send(pool, request)
        if lost:
            return response
        lost.append(response.read())
        raise ConnectionFailed("cut", sent=True)

    monkeypatch.setattr(ConnectionPool, "send", lose_first)
    with files.lock(film, wait_seconds=0, ttl_seconds=3600) as lock:
        assert lock.id.encode() not in lost[0]


def test_a_renewal_is_retried(files, film, monkeypatch):
    send, renewals = ConnectionPool.send, []

    def fail_twice(pool, request):
        if request.method == "PATCH":
            renewals.append(request)
            if len(renewals) <= 2:
                raise ConnectionFailed("the node has failed", sent=True)
        return send(pool, request)

    monkeypatch.setattr(ConnectionPool, "send", fail_twice)
    with files.lock(film, ttl_seconds=4):
        eventually(lambda: len(renewals) > 3, what="a renewal has succeeded")


def test_a_holder_that_is_cut_off_gives_up(shaky, line, film):
    with pytest.raises(LockLost, match="not renewed for 1 s"), shaky.lock(film, ttl_seconds=1) as lock:  # noqa: PT012
        line.down()
        eventually(lambda: lock.is_lost, what="the lock is lost")


def test_a_revoked_key_loses_its_lock(daemon):
    with Client(daemon.origin, daemon.keys["carol"], tls=daemon.trust()) as admin:
        name = f"u{uuid.uuid4().hex[:8]}"
        admin.add_user(name, restricted=True)
        key, path = admin.create_key(user=name), f"/home/{name}/job"
        with Client(daemon.origin, key.key, tls=daemon.trust()) as worker:
            with pytest.raises(PermissionDenied), worker.lock("/elsewhere", create=True):
                pass
            with pytest.raises(LockLost), worker.lock(path, create=True, ttl_seconds=3600):  # noqa: PT012
                admin.revoke_key(key.id)
                assert is_free(admin, path)


@pytest.mark.parametrize("value", ["", "film", f"{uuid.UUID(int=1)},", ",".join([str(uuid.UUID(int=1))] * 17)])
def test_a_malformed_header_is_refused(alice, home, value):
    assert alice.put(f"{home}/new", b"x", headers={"X-CallFS-Lock": value}).status == 400


def test_asyncio(files, home, film):
    async def hold(client):
        async with client.lock(film):
            await asyncio.Event().wait()

    async def main():
        async with AsyncClient.from_client(files, max_threads=1) as client:
            async with client.lock(film) as lock:
                waiter = asyncio.create_task(hold(client))
                await lock.files.write(film, b"new")
                waiter.cancel()
                await asyncio.wait([waiter])
            with pytest.raises(LockLost):
                await lock.files.write(f"{home}/late", b"late")
            async with client.lock(film, wait_seconds=10):
                pass

    asyncio.run(main())
