"""Copies and uploads that wait for memory hold nothing meanwhile, and end with their clients."""

import json
from contextlib import closing

import pytest

from callfs.runtime.requesters import PATIENCE_SECONDS
from tests.acceptance.test_link_chunks import new_link
from tests.support import copies, tus
from tests.support.encryption import enable
from tests.support.procfs import open_files
from tests.support.s3_api import RawS3, error_of, s3_settings
from tests.support.stalled_uploads import CONTENT, EXPECT, sent, small_node, stalled_uploads, wait_until_waiting
from tests.support.waiting import eventually, pace


def start(start_daemon, **options):
    """Start a node with encryption, so that it streams copies and finished uploads instead of linking them."""
    node = start_daemon(s3_settings(small_node(**options)))
    enable(node.folder / "saved.keys", node)
    alice = node.client()
    assert RawS3(node)("PUT", "/box").status == 200
    assert alice.request("PUT", "/v1/files/box/tree/a", b"small").status == 201
    answer = alice.request("PUT", "/v1/files/box/tree/large", CONTENT)
    assert answer.status == 201, answer.body
    return node, alice


def files_open(node):
    return {each for each in open_files(node.pid) if each.startswith(str(node.root))}


def s3_request(node, method, target, body=b"", headers=None):
    raw = RawS3(node)
    return sent(raw.http, method, target, body, raw.sign(method, target, body, headers))


def multipart_upload(node):
    body = RawS3(node)("POST", "/box/copy?uploads").body.decode()
    return body.partition("<UploadId>")[2].partition("<")[0]


def dav_copy(node, alice):
    return sent(alice, "COPY", "/dav/box/tree/large", headers={"Destination": "/dav/box/copy"})


def object_copy(node, _alice):
    return s3_request(node, "PUT", "/box/copy", headers={"x-amz-copy-source": "box/tree/large"})


def part_copy(node, _alice):
    target = f"/box/copy?partNumber=1&uploadId={multipart_upload(node)}"
    return s3_request(node, "PUT", target, headers={"x-amz-copy-source": "box/tree/large"})


def test_a_waiting_copy_does_not_hold_its_source(start_daemon):
    node, alice = start(start_daemon)
    for begin in (dav_copy, object_copy, part_copy):
        with stalled_uploads(node, alice):
            before = files_open(node)
            wire = begin(node, alice)
            wait_until_waiting(node, 1)
            eventually(lambda: files_open(node) <= before, within_seconds=3, what="a closed source")  # noqa: B023
        with wire:
            assert wire.read_answer().status in (200, 201)
        assert alice.request("GET", "/v1/files/box/copy").body == CONTENT
    alice.close()


def test_a_background_copy_outlasts_the_timeout_and_its_request(start_daemon):
    node, alice = start(start_daemon, queue_timeout="1s")
    order = json.dumps({"directory": "/box", "entries": [{"source": "/box/tree", "name": "copy"}]}).encode()
    with closing(alice):
        with stalled_uploads(node, alice):
            copy_id = alice.request("POST", "/v1/copies", order).json()["id"]
            wait_until_waiting(node, 1)
            assert alice.request("PUT", "/v1/files/refused", CONTENT).json()["busy"]
        assert copies.finished(alice, copy_id)["state"] == "done"
        assert alice.request("GET", "/v1/files/box/copy/large").body == CONTENT


@pytest.mark.full
def test_an_abandoned_completion_does_not_publish(start_daemon):
    """It continues without its client, so the reset alone does not end it."""
    node, alice = start(start_daemon)
    raw, upload = RawS3(node), multipart_upload(node)
    etag = raw("PUT", f"/box/copy?partNumber=1&uploadId={upload}", CONTENT)["ETag"]
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    body, target = (
        f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode(),
        f"/box/copy?uploadId={upload}",
    )
    with closing(alice):
        with stalled_uploads(node, alice):
            wire = s3_request(node, "POST", target, body)
            wait_until_waiting(node, 1)
            assert wire.read_head().status == 200  # the response has begun, to keep the client waiting
            wire.reset()
            wait_until_waiting(node, 0)
        assert error_of(raw("GET", "/box/copy")) == (404, "NoSuchKey")
        assert raw("POST", target, body).status == 200


def test_a_waiting_upload_does_not_occupy_its_link(start_daemon):
    node, alice = start(start_daemon)
    visitor = node.client(None)
    unlimited, single = new_link(alice, "/box", max_uses=0), new_link(alice, "/box", max_uses=2)

    def begin(number):
        return sent(visitor, "PUT", f"{unlimited}/{number}", headers=EXPECT, length=len(CONTENT))

    with closing(alice), closing(visitor):
        with stalled_uploads(node, visitor, begin):
            wires = [sent(visitor, "PUT", f"{single}/large-{each}", CONTENT) for each in range(2)]
            wait_until_waiting(node, 2)
            eventually(lambda: visitor.request("PUT", f"{single}/small", b"x").status == 201, within_seconds=3)
        assert sorted(wire.read_answer().status == 201 for wire in wires) == [False, True]
        for wire in wires:
            wire.close()


def stalled_chunks(node, alice):
    """Fill the process that receives resumable uploads, which is the main one if there are workers."""

    def begin(_number):
        url = tus.begun(alice, len(CONTENT), {"Upload-Concat": "partial"})
        return sent(alice, "PATCH", url, headers=patch_headers(0) | EXPECT, length=len(CONTENT))

    return stalled_uploads(node, alice, begin)


def patch_headers(offset):
    return {**tus.VERSION, **tus.BYTES, "Upload-Offset": str(offset)}


@pytest.mark.parametrize("workers", [1, 2])
def test_a_waiting_chunk_ends_with_its_client_or_is_refused(start_daemon, workers):
    node, alice = start(start_daemon, queue_timeout="3s", workers=workers)
    with closing(alice):
        url = tus.begun(alice, len(CONTENT) + 1, path="/new")
        assert tus.add(alice, url, 0, b"x").status == 204
        with stalled_chunks(node, alice):
            with sent(alice, "PATCH", url, CONTENT[:1000], patch_headers(1), len(CONTENT)) as wire:
                wait_until_waiting(node, 1)
                wire.half_close()
                assert "was closed" in wire.read_answer().json()["message"]
            assert "no free memory" in tus.add(alice, url, 1, CONTENT).json()["message"]
        assert (tus.offset_of(alice, url), alice.request("GET", "/v1/files/new").status) == (1, 404)
        assert tus.add(alice, url, 1, CONTENT).status == 204


@pytest.mark.parametrize("workers", [1, 2])
def test_a_close_behind_the_last_chunk_publishes_nothing(start_daemon, workers):
    node, alice = start(start_daemon, workers=workers)
    with closing(alice):
        url = tus.begun(alice, len(CONTENT), path="/new")
        with stalled_chunks(node, alice):
            wire = sent(alice, "PATCH", url, CONTENT, patch_headers(0))
            wait_until_waiting(node, 1)
            wire.half_close()
            pace(PATIENCE_SECONDS + 0.1)
        with wire:
            assert wire.read_answer().status == 423
        offset = tus.offset_of(alice, url)
        assert alice.request("GET", "/v1/files/new").status == 404
        assert tus.add(alice, url, offset, CONTENT[offset:]).status == 204
        assert alice.request("GET", "/v1/files/new").body == CONTENT


def nearly_complete(alice):
    url = tus.begun(alice, len(CONTENT), path="/new", overwrite="true")
    assert tus.add(alice, url, 0, CONTENT[:-1]).status == 204
    return url


def test_a_complete_upload_does_not_publish_by_itself_over_newer_content(start_daemon):
    node, alice = start(start_daemon, queue_timeout="1s")
    with closing(alice):
        url = nearly_complete(alice)
        with stalled_uploads(node, alice):
            refusal = tus.add(alice, url, len(CONTENT) - 1, CONTENT[-1:])
            assert refusal.status == 423
            assert "no free memory" in refusal.json()["message"]
            assert tus.look(alice, url).status == 423  # the publication that this has started still waits
            assert alice.request("PUT", "/v1/files/new", b"newer").status == 201
        wait_until_waiting(node, 0)
        pace(0.5)  # nothing reports that a publication has not happened
        assert alice.request("GET", "/v1/files/new").body == b"newer"
        assert tus.offset_of(alice, url) == len(CONTENT)
        assert alice.request("GET", "/v1/files/new").body == CONTENT
