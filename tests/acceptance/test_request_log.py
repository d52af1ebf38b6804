"""One log event explains a request, in every protocol."""

import secrets
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from tests.support import tus
from tests.support.daemon import Daemon
from tests.support.s3_api import RawS3, s3_settings
from tests.support.sftp import Sftp, sftp_address, sftp_settings
from tests.support.tokens import KEY_SECRET, Holder, post_json, sign, signing_key
from tests.support.waiting import eventually, pace
from tests.support.websocket import WebSocket, websocket_target

SLOW_SECONDS = 0.5
LARGE = bytes(3 * 2**20)


@pytest.fixture(scope="module", params=[1, 2], ids=["main process", "workers"])
def node(request, tmp_path_factory):
    settings = s3_settings(sftp_settings() | {"auth": {"key_secret": KEY_SECRET}})
    settings["log"] = {"slow_request": SLOW_SECONDS}
    settings["server"] = {"workers": request.param}
    with closing(Daemon(tmp_path_factory.mktemp("log"), settings).start()) as daemon:
        yield daemon


@pytest.fixture
def top(node):
    return node.client().made(f"/log-{secrets.token_hex(4)}")


def matching(node, event, **fields):
    return [each for each in node.events() if (fields | {"event": event}).items() <= each.items()]


def logged(node, event="request", **fields):
    return eventually(lambda: matching(node, event, **fields), what=f"{event} with {fields}")[-1]


def over_websocket(node, path, query, headers=None, data=None):
    with WebSocket(node.client(), websocket_target(path, query), headers) as socket:
        if data is not None:
            socket.send(data)
        socket.receive_all()


def sftp_of(node):
    return closing(Sftp.connect(sftp_address(node), "alice", node.keys["alice"]))


def test_a_failure_has_its_path_its_error_and_the_callers_id(node, top):
    alice, missing, file = node.client(), f"{top}/missing", node.client().stored(f"{top}/file")
    token = Holder(node, sign(signing_key(alice), f"{top}/"), in_url=True)
    not_found, in_the_way = (missing, "FILE_NOT_FOUND"), (f"{file}/a", "PARENT_NOT_A_DIRECTORY")
    link = post_json(alice, "/v1/links/generate", path=top, kind="download", expiry_seconds=60).json()["token"]
    requests = [
        (lambda given: alice.request("GET", f"/download/{link}/missing", None, given), (missing, "NOT_FOUND")),
        (lambda given: alice.get(missing, headers=given), not_found),
        (lambda given: alice.request("HEAD", f"/v1/files{missing}", None, given), not_found),
        (lambda given: alice.request("PROPFIND", f"/dav{missing}", None, given), not_found),
        (lambda given: alice.request("GET", f"/public{missing}", None, given | {"Accept": "text/html"}), not_found),
        (lambda given: token.get(missing, headers=given), not_found),
        (lambda given: over_websocket(node, missing, "mode=download", given), not_found),
        (lambda given: alice.put(f"{file}/a", headers=given), in_the_way),
        (lambda given: tus.create(alice, 1, given, path=file), (file, "PRECONDITION_FAILED")),
        (lambda given: over_websocket(node, f"{file}/a", "mode=upload&size=1", given, b"x"), in_the_way),
        (lambda given: RawS3(node)("GET", missing, None, given), (missing, "NoSuchKey")),
        (lambda given: alice.get(file, headers=given | {"Authorization": ""}), (file, "AUTHENTICATION_FAILED")),
    ]
    for number, (send, expected) in enumerate(requests):
        send({"X-Request-ID": f"{top}-{number}"})
        event = logged(node, client_request_id=f"{top}-{number}")
        assert (event.get("path"), event.get("error_code")) == expected, number
        assert event["reason"]
    with sftp_of(node) as sftp:
        for method, send in (("READ", sftp.open), ("LIST", sftp.listdir), ("REMOVE", sftp.remove)):
            with pytest.raises(FileNotFoundError):
                send(missing)
            event = logged(node, route="sftp", method=method, path=missing)
            assert (event["error_code"], missing in event["reason"]) == ("FILE_NOT_FOUND", True)
            assert event["client_request_id"] == str(sftp.request_number - 1)


def test_misplaced_credentials_are_masked(node, top):
    alice = node.client()
    key = signing_key(alice)
    token, file = sign(key, f"{top}/"), alice.stored(f"{top}/file")
    link = post_json(alice, "/v1/links/generate", path=file, expiry_seconds=60).json()["token"]
    for secret in (key, token, link, node.keys["bob"]):
        answer = alice.get(f"{top}/{secret}"[:250], headers={"X-Request-ID": secret})
        alice.request("MOVE", f"/dav{file}", None, {"Destination": f"/dav{top}/t/{secret[:250]}/a"})
        assert logged(node, request_id=answer["X-Request-ID"])["path"] == f"{top}/********"
        assert secret[:200] not in node.log_text()


def test_content_waits_for_the_storage(node, top):
    alice = node.client()
    alice.stored(f"{top}/rest", LARGE)
    RawS3(node)("PUT", f"{top}/s3", LARGE)
    tus.add(alice, tus.begun(alice, len(LARGE), path=f"{top}/tus"), 0, LARGE)
    over_websocket(node, f"{top}/websocket", f"mode=upload&size={2**19}", data=LARGE[: 2**19])
    with sftp_of(node) as sftp:
        sftp.write_file(f"{top}/sftp", LARGE)
    for name, method in {"rest": "PUT", "s3": "PUT", "tus": "PATCH", "websocket": "GET", "sftp": "WRITE"}.items():
        event = logged(node, path=f"{top}/{name}", method=method)
        assert {"storage_seconds", "metadata_seconds"} <= event.keys(), event


def test_a_stalled_store_makes_every_kind_of_write_slow(node, top):
    def through_sftp():
        with sftp_of(node) as sftp:
            sftp.mkdir(f"{top}/sftp")

    writes = {
        "large": lambda: node.client().stored(f"{top}/large", LARGE),
        "websocket": lambda: over_websocket(node, f"{top}/websocket", "mode=upload&size=1", data=b"x"),
        "sftp": through_sftp,
        "twice": lambda: node.client().made(f"{top}/twice"),
    }
    with closing(sqlite3.connect(node.database, isolation_level=None)) as database, ThreadPoolExecutor(8) as pool:
        database.execute("BEGIN IMMEDIATE")
        running = [pool.submit(each) for each in writes.values()]
        pace(SLOW_SECONDS)
        running.append(pool.submit(node.client().request, "MKCOL", f"/dav{top}/twice"))
        pace(4 * SLOW_SECONDS)
        database.execute("ROLLBACK")
        for each in running:
            each.result()
    for name in writes:
        eventually(
            lambda name=name: any(
                each.get("metadata_seconds", 0) > 0 for each in matching(node, "slow_request", path=f"{top}/{name}")
            ),
            what=name,
        )
    if node.settings["server"]["workers"] == 1:  # each process has its own locks
        assert logged(node, path=f"{top}/twice", method="MKCOL")["lock_seconds"] > 0


def test_a_request_whose_client_gave_up_shows_its_wait(node, top):
    alice = node.client()
    with closing(sqlite3.connect(node.database, isolation_level=None)) as database:
        database.execute("BEGIN IMMEDIATE")
        with alice.connect() as wire:
            wire.send_request("MKCOL", f"/dav{top}/new", alice.authorization())
            pace(4 * SLOW_SECONDS)
        database.execute("ROLLBACK")
    assert logged(node, path=f"{top}/new")["metadata_seconds"] > 0
    assert logged(node, "slow_request", path=f"{top}/new")["metadata_seconds"] > 0


def test_a_slow_client_is_no_slow_request(node, top):
    alice = node.client()
    upload = tus.begun(alice, len(LARGE), path=f"{top}/tus")
    of_tus = {"Tus-Resumable": "1.0.0", "Upload-Offset": "0", "Content-Type": "application/offset+octet-stream"}
    for method, target, headers in (("PUT", f"/v1/files{top}/rest", {}), ("PATCH", upload, of_tus)):
        with alice.connect() as wire:
            wire.send_request(method, target, alice.authorization() | headers | {"Content-Length": len(LARGE)})
            wire.send(LARGE[:-1])
            pace(4 * SLOW_SECONDS)
            wire.send(LARGE[-1:])
            request_id = wire.read_head()["X-Request-ID"]
        event = logged(node, request_id=request_id)
        # A busy machine can make the request slow too, so compare the figures.
        without_pause = event["duration_seconds"] - SLOW_SECONDS
        assert event["storage_seconds"] < without_pause
        assert all(
            each["seconds"] < without_pause for each in matching(node, "slow_request", request_id=request_id)
        )
