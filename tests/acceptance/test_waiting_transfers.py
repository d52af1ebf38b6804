"""A request that waits for memory ends with its client, or is refused in time."""

import contextlib
import random
import signal
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from callfs.runtime.requesters import PATIENCE_SECONDS
from tests.support import tus
from tests.support.daemon import merged
from tests.support.full_node import SMALL_NODE, begin, full, gauge, wait_for_gauge
from tests.support.http import Client
from tests.support.nginx import running_nginx
from tests.support.ports import free_port
from tests.support.s3_api import RawS3, new_bucket, refused, s3_address, s3_client, s3_settings, target_of
from tests.support.tokens import key_id, post_json, sign, signing_key
from tests.support.waiting import eventually, stays
from tests.support.websocket import WebSocket, websocket_target

pytestmark = pytest.mark.slow

WAITING = "callfs_waiting_transfers"
CONTENT = random.Random(0).randbytes(2_500_000)
SIZES = (270_000, 400_000, 1_000_000, 2_500_000)
IMPATIENT = {"limits": {"queue_timeout": "1s"}}


def send_what_fits(wire, data):
    """Send as a client with a timeout does. The kernel's buffers take most of these bodies."""
    wire.socket.settimeout(0.2)
    with contextlib.suppress(TimeoutError):
        wire.send(data)


def wait_long(node, count):
    wait_for_gauge(node, WAITING, count)
    assert stays(lambda: gauge(node, WAITING) == count, for_seconds=PATIENCE_SECONDS + 0.2)


def wait_until_idle(node):
    wait_for_gauge(node, WAITING, 0)
    wait_for_gauge(node, "callfs_open_uploads", 0)
    eventually(lambda: gauge(node, "callfs_http_requests_in_progress") == 1, what="the end of all requests")


def abandon_uploads(node, client, sign_put=lambda path: {}, prefix="/v1/files"):
    """Abandon waiting uploads of all sizes. Then replace or delete their files, and check that this lasts."""
    with contextlib.closing(node.client()) as alice:
        with full(node):
            wires = []
            for path, size in [(f"/bucket/{kind}-{size}", size) for kind in ("saved", "new") for size in SIZES]:
                wires.append(begin(client, "PUT", prefix + path, {"Content-Length": str(size), **sign_put(path)}))
                send_what_fits(wires[-1], CONTENT[:size])
            wait_long(node, len(wires))
            for wire in wires:
                wire.close()
            for size in SIZES:
                assert alice.put(f"/bucket/saved-{size}", b"newer").status == 201
        wait_until_idle(node)
        assert [alice.get(f"/bucket/saved-{size}").body[:10] for size in SIZES] == [b"newer"] * len(SIZES)
        assert [alice.head(f"/bucket/new-{size}").status for size in SIZES] == [404] * len(SIZES)


@pytest.mark.parametrize("secure", [False, True])
def test_an_abandoned_upload_publishes_nothing(start_daemon, secure):
    node = start_daemon(SMALL_NODE, secure=secure)
    abandon_uploads(node, node.client())


def test_an_abandoned_object_is_not_stored(start_daemon):
    node = start_daemon(s3_settings(SMALL_NODE))
    s3_client(node).create_bucket(Bucket="bucket")
    unsigned = {"x-amz-content-sha256": "UNSIGNED-PAYLOAD"}
    abandon_uploads(
        node, Client(s3_address(node), None), lambda path: RawS3(node).sign("PUT", path, b"", unsigned), ""
    )


@pytest.mark.tools
@pytest.mark.parametrize("buffering", ["on", "off"])
def test_an_upload_that_is_abandoned_behind_nginx(start_daemon, tmp_path, buffering):
    node, port = start_daemon(SMALL_NODE), free_port()
    server = f"""server {{
        listen 127.0.0.1:{port}; client_max_body_size 0; proxy_http_version 1.1;
        proxy_request_buffering {buffering};
        proxy_set_header X-Forwarded-For $remote_addr; location / {{ proxy_pass {node.origin}; }}
    }}"""
    with running_nginx(tmp_path, server):
        abandon_uploads(node, Client(("127.0.0.1", port), node.keys["alice"]))


def test_an_upload_through_a_proxy_yields_to_what_was_saved_while_it_waited(start_daemon):
    """If nginx streams a body that exceeds its buffers, it does not pass on the close that follows."""
    node = start_daemon(SMALL_NODE)
    headers = {"Content-Length": "300000", "X-Forwarded-For": "192.0.2.1"}
    with contextlib.closing(node.client()) as alice, contextlib.ExitStack() as stack:
        paths = ("/replaced", "/deleted", "/replaced-later", "/unchanged")
        for path in paths:
            alice.put(path, b"old")
        with full(node):
            wires = [stack.enter_context(begin(alice, "PUT", f"/v1/files{path}", headers)) for path in paths]
            wait_long(node, len(wires))
            alice.put("/replaced", b"newer")
            alice.delete("/deleted")
        wait_for_gauge(node, "callfs_open_uploads", 2)
        alice.put("/replaced-later", b"newer")
        for wire in wires[2:]:
            wire.send(CONTENT[:300_000])
        assert [wire.read_answer().status for wire in wires] == [503, 503, 503, 200]
        assert alice.get("/replaced-later").body == b"newer"
        assert (alice.get("/replaced").body, alice.head("/deleted").status) == (b"newer", 404)


def test_the_queue_forgets_clients_that_have_left(start_daemon):
    node = start_daemon(SMALL_NODE)
    with contextlib.closing(node.client()) as alice:
        alice.put("/video", CONTENT)
        with full(node), contextlib.ExitStack() as stack:
            wires = [stack.enter_context(begin(alice, "GET", "/v1/files/video")) for _ in range(3)]
            wires.append(stack.enter_context(WebSocket(alice, websocket_target("/video", "mode=download"))).wire)
            wait_for_gauge(node, WAITING, len(wires))
            half_closed, closed, reset, websocket = wires
            half_closed.socket.shutdown(socket.SHUT_WR)
            reset.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            for wire in closed, reset, websocket:
                wire.close()
            assert half_closed.read_answer().json()["busy"] is True
            wait_for_gauge(node, WAITING, 0)


def test_a_half_close_after_an_upload_that_did_not_wait(start_daemon):
    node = start_daemon(SMALL_NODE)
    with contextlib.closing(node.client()) as alice:
        with begin(alice, "PUT", "/v1/files/a", {"Content-Length": str(len(CONTENT))}) as wire:
            wire.send(CONTENT)
            wire.socket.shutdown(socket.SHUT_WR)
            assert wire.read_answer().status == 201
        assert alice.get("/a").body == CONTENT


def test_an_abandoned_websocket_upload_publishes_nothing(start_daemon):
    node = start_daemon(SMALL_NODE)
    with contextlib.closing(node.client()) as alice:
        with full(node), WebSocket(alice, websocket_target("/a", "mode=upload&size=1000000")) as upload:
            upload.send(CONTENT[:1_000_000])
            wait_long(node, 1)
        wait_until_idle(node)
        assert alice.head("/a").status == 404


@pytest.mark.parametrize("workers", [1, 2])
def test_an_abandoned_chunk_keeps_the_stored_bytes(start_daemon, workers):
    """With several workers, resumable uploads wait in the main process, which cannot see their connections."""
    node = start_daemon(merged(SMALL_NODE, {"server": {"workers": workers}}))
    with contextlib.closing(node.client()) as alice, contextlib.ExitStack() as stalled:
        headers = tus.VERSION | tus.BYTES | {"Upload-Offset": "0", "Content-Length": "300000"}
        for number in range(48):
            stalled.enter_context(begin(alice, "PATCH", tus.begun(alice, 300_000, path=f"/{number}"), headers))
        eventually(lambda: gauge(node, "callfs_http_requests_in_progress") == 49, what="the stalled chunks")
        waiting = gauge(node, WAITING)
        urls = {size: tus.begun(alice, 10 + size, path=f"/file-{size}") for size in SIZES}
        with contextlib.ExitStack() as abandoned:
            for size, url in urls.items():
                assert tus.add(alice, url, 0, CONTENT[:10]).status == 204
                rest = {"Upload-Offset": "10", "Content-Length": str(size)}
                send_what_fits(abandoned.enter_context(begin(alice, "PATCH", url, headers | rest)), CONTENT[:size])
            wait_long(node, waiting + len(SIZES))
        stalled.close()
        wait_until_idle(node)
        for size, url in urls.items():
            assert alice.head(f"/file-{size}").status == 404
            offset = tus.offset_of(alice, url)
            assert 10 <= offset < 10 + size
            assert tus.add(alice, url, offset, CONTENT[offset - 10 : size]).status == 204
            assert alice.get(f"/file-{size}").body == CONTENT[:10] + CONTENT[:size]


def test_a_stalled_queue_refuses(start_daemon):
    node = start_daemon(s3_settings(merged(SMALL_NODE, IMPATIENT)))
    s3 = s3_client(node)
    bucket = new_bucket(s3)
    s3.put_object(Bucket=bucket, Key="video", Body=CONTENT)
    with contextlib.closing(node.client()) as alice, full(node):
        link = post_json(alice, "/v1/links/generate", path=f"/{bucket}/video", expiry_seconds=600).json()["token"]
        through_link = alice.request("GET", f"/download/{link}")
        for answer in alice.get(f"/{bucket}/video"), alice.put("/new", CONTENT), through_link:
            assert answer.refused(503, "SERVICE_UNAVAILABLE")
            assert (answer["Retry-After"], answer.json()["busy"]) == ("5", True)
        chunk = tus.add(alice, tus.begun(alice, len(CONTENT), path="/new"), 0, CONTENT)
        assert (chunk.status, chunk["Retry-After"], chunk.json()["busy"]) == (423, "5", True)
        with refused(503, "SlowDown"):
            s3.get_object(Bucket=bucket, Key="video")
        with refused(503, "SlowDown"):
            s3.put_object(Bucket=bucket, Key="new", Body=CONTENT)
        with WebSocket(alice, websocket_target(f"/{bucket}/video", "mode=download")) as download:
            assert download.receive_all() == ([], 1001)
        assert s3.get_object(Bucket=bucket, Key="video", Range="bytes=5-9")["Body"].read() == CONTENT[5:10]
        assert alice.request("GET", f"/v1/files/{bucket}/video", None, {"Range": "bytes=-5"}).body == CONTENT[-5:]
        assert node.health().status == 200
    wait_until_idle(node)


def test_a_stopping_node_refuses_the_requests_that_still_wait(start_daemon):
    node = start_daemon(merged(SMALL_NODE, {"server": {"shutdown_timeout": "2s"}}))
    with full(node), begin(node.client(), "PUT", "/v1/files/a", {"Content-Length": "300000"}) as wire:
        wait_for_gauge(node, WAITING, 1)
        node.signal(signal.SIGTERM)
        assert wire.read_answer().json()["busy"] is True


def test_a_client_that_makes_progress_is_not_refused(start_daemon):
    node = start_daemon(merged(SMALL_NODE, IMPATIENT))
    with contextlib.closing(node.client()) as alice, contextlib.ExitStack() as stack:
        alice.put("/video", CONTENT)
        slow = stack.enter_context(begin(alice, "PUT", "/v1/files/slow", {"Content-Length": "1000000"}))
        wait_for_gauge(node, "callfs_open_uploads", 1)
        with full(node):
            download = stack.enter_context(begin(alice, "GET", "/v1/files/video"))
            wait_for_gauge(node, WAITING, 1)
            assert stays(lambda: slow.send(b"x") or not download.readable(0.1), for_seconds=2.5)
        assert download.read_answer().body == CONTENT


def test_a_waiting_download_gets_the_current_file(start_daemon):
    node = start_daemon(SMALL_NODE)
    with contextlib.closing(node.client()) as alice, contextlib.ExitStack() as stack:
        alice.put("/replaced", CONTENT)
        alice.put("/deleted", CONTENT)
        with full(node):
            wires = [
                stack.enter_context(begin(alice, "GET", f"/v1/files/{name}")) for name in ("replaced", "deleted")
            ]
            wait_for_gauge(node, WAITING, 2)
            alice.put("/replaced", b"newer")
            alice.delete("/deleted")
        assert wires[0].read_answer().body == b"newer"
        assert wires[1].read_answer().status == 404


def test_a_waiting_download_gets_nothing_that_was_written_after_its_revocation(start_daemon):
    node = start_daemon(s3_settings(SMALL_NODE))
    s3_client(node).create_bucket(Bucket="app")
    with contextlib.closing(node.client()) as alice, contextlib.ExitStack() as stack:
        key, signer = post_json(alice, "/v1/keys").json()["key"], signing_key(alice)
        holder, target = Client(node.address, key), "/v1/files/app/replaced"
        alice.put("/app/replaced", CONTENT)
        alice.put("/app/unchanged", CONTENT)
        expires_at = int(time.time()) + 4
        tokens = sign(signer, "/app/", exp=expires_at), sign(signer, "/app/")
        url = s3_client(node).generate_presigned_url("get_object", {"Bucket": "app", "Key": "replaced"})
        with full(node):
            wires = [
                begin(holder, "GET", "/v1/files/app/unchanged"),
                begin(holder, "GET", target),
                *(begin(Client(node.address, token), "GET", target) for token in tokens),
                begin(Client(s3_address(node), None), "GET", target_of(url)),
            ]
            for wire in wires:
                stack.enter_context(wire)
            websocket = stack.enter_context(WebSocket(holder, websocket_target("/app/replaced", "mode=download")))
            wait_for_gauge(node, WAITING, 6)
            assert alice.request("DELETE", f"/v1/keys/{key_id(key)}").status == 204
            alice.put("/app/replaced", b"secret")
            eventually(lambda: time.time() > expires_at, what="the expiry of a token")
        assert [wire.read_answer().status for wire in wires] == [200, 401, 401, 200, 503]
        assert websocket.receive_all() == ([], 1008)


@pytest.mark.parametrize("kind", ["token", "presigned"])
def test_customers_leave_room_for_each_other_and_for_their_back_end(start_daemon, kind):
    node = start_daemon(s3_settings(SMALL_NODE))
    s3 = s3_client(node, signature_version="s3v4")
    s3.create_bucket(Bucket="app")
    with contextlib.closing(node.client()) as back_end, contextlib.ExitStack() as stack:
        key = signing_key(back_end)

        def upload(customer, name):
            headers = {"Content-Length": "300000"}
            if kind == "token":
                token = sign(key, "/app/", sub=str(customer), max_size=1_000_000)
                return stack.enter_context(
                    begin(Client(node.address, token), "PUT", f"/v1/files/app/{name}", headers)
                )
            url = s3.generate_presigned_url("put_object", {"Bucket": "app", "Key": name})
            return stack.enter_context(begin(Client(s3_address(node), None), "PUT", target_of(url), headers))

        for number in range(60):
            upload(0, f"hoard-{number}")
        wait_for_gauge(node, WAITING, 12)
        if kind == "token":
            with upload(1, "photo") as other:
                other.send(CONTENT[:300_000])
                assert other.read_answer().status == 201
            for customer in range(2, 12):
                upload(customer, f"slow-{customer}")
            wait_for_gauge(node, WAITING, 14)
        assert back_end.put("/app/own", CONTENT).status == 201


def test_a_burst_completes(start_daemon):
    node = start_daemon(merged(SMALL_NODE, {"limits": {"queue_timeout": "5s"}}))

    def put(number):
        with contextlib.closing(node.client(timeout_seconds=60)) as client:
            return client.put(f"/{number}", CONTENT[:300_000]).status

    with ThreadPoolExecutor(400) as threads:
        assert set(threads.map(put, range(400))) == {201}
