"""Storing a small blob on another node in one request."""

import hashlib
import json
import os

from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.trial.unittest import TestCase

from callfs.backends.crc_hasher import CrcHasher
from callfs.backends.encrypted.backend import encrypted_backend
from callfs.backends.interfaces import IMPOSSIBLE_SIZE, BlobMissing
from callfs.backends.peer import small_blobs
from callfs.backends.whole_blobs import store_in_steps
from callfs.errors import HistoryProtected, InsufficientStorage, PeerUnavailable
from callfs.ids import with_key_number
from callfs.runtime.http.short_requests import MAX_RESPONSE_BYTES
from callfs.runtime.threads import SynchronousRunner
from callfs.runtime.written_file import current_file, set_written_path
from callfs.web.errors import error_response
from callfs.web.server.http import channel
from tests.backends.peer.support import THERE, Holder, Observed, ScriptedPeer, make_peers
from tests.backends.support import make_local, new_folder
from tests.contract.backends import get, new_id
from tests.support.damage import blob_path
from tests.support.encryption import confirmed_keyring
from tests.support.engine import settled
from tests.support.hash_counts import counting_sha256

REPORT = json.dumps({"size": 4, "sha256": hashlib.sha256(b"data").hexdigest()}).encode()
HEAD = f"HTTP/1.1 201 Created\r\nX-CallFS-Instance-ID: {THERE}\r\n".encode()


class StoreTests(TestCase):
    async def scripted(self, script, **options):
        self.peer, self.observed = ScriptedPeer(self, script), Observed()
        self.peers = make_peers(self, {THERE: self.peer.url}, observer=self.observed, **options)
        return await self.peers.blobs(THERE)

    async def test_the_receiver_stores_in_one_step_and_accepts_a_retry(self):
        backend, blob_id = make_local(self), new_id()
        self.patch(backend, "stage", None)
        blobs = await make_peers(self, {THERE: Holder(self, backend).url}).blobs(THERE)
        assert await blobs.store(blob_id, b"data") == await blobs.store(blob_id, b"data")
        await self.assertFailure(blobs.store(blob_id, b"DATA"), ValueError)
        assert await get(backend, blob_id) == b"data"

    async def test_the_receiver_collects_a_body_that_takes_several_reads(self):
        backend, blob_id, data = make_local(self), new_id(), hashlib.shake_128().digest(256 * 1024)
        self.patch(channel, "BODY_GRACE_SECONDS", 3600)
        self.patch(backend, "stage", None)
        blobs = await make_peers(self, {THERE: Holder(self, backend).url}).blobs(THERE)
        await blobs.store(blob_id, data)
        assert await get(backend, blob_id) == data

    async def test_the_receivers_digest_must_match_a_shared_one(self):
        backend, shared = make_local(self), hashlib.sha256(b"data").digest
        blobs = await make_peers(self, {THERE: Holder(self, backend).url}).blobs(THERE)
        await self.assertFailure(blobs.store(new_id(), b"DATA", shared), PeerUnavailable)
        await self.assertFailure(store_in_steps(blobs, new_id(), b"DATA", shared), PeerUnavailable)
        assert await backend.list_blobs() == []

    async def test_a_part_and_its_retry_are_hashed_by_neither_node(self):
        blobs, blob_id = await make_peers(self, {THERE: Holder(self, make_local(self)).url}).blobs(THERE), new_id()

        async def send(hasher):
            staged = await blobs.stage(blob_id, None, [hasher], hasher)
            await staged.write(bytes(300_000))
            return await staged.commit()

        with counting_sha256() as count:
            assert await send(CrcHasher(bytes(12))) == await send(CrcHasher(bytes(12)))
        assert count.bytes == 0

    async def test_a_retry_is_acknowledged_only_when_the_blob_is_durable(self):
        root, blob_id, synced = new_folder(self), new_id(), []
        backend = make_local(self, root)
        blobs = await make_peers(self, {THERE: Holder(self, backend).url}).blobs(THERE)
        await backend.store(blob_id, b"data")
        path = blob_path(root, blob_id)
        self.patch(os, "fsync", lambda fd: synced.append(os.fstat(fd).st_ino))
        await blobs.store(blob_id, b"data")
        assert synced[-2:] == [path.stat().st_ino, path.parent.stat().st_ino]

    async def test_a_truncated_encrypted_blob_has_the_wrong_size_and_is_no_outage(self):
        disk, blob_id = make_local(self), with_key_number(new_id(), 1)
        await disk.store(blob_id, b"shorter than a header")
        backend = encrypted_backend(disk, confirmed_keyring(), SynchronousRunner())
        blobs = await make_peers(self, {THERE: Holder(self, backend).url}).blobs(THERE)
        assert (await blobs.stat(blob_id)).size == IMPOSSIBLE_SIZE

    async def batching(self):
        self.backend = make_local(self)
        self.holder = Holder(self, self.backend)
        blobs = await make_peers(self, {THERE: self.holder.url}).blobs(THERE)
        await blobs.store(new_id(), b"the response announces batches")
        return blobs

    async def test_concurrent_blobs_share_a_request_and_keep_their_labels(self):
        blobs, ids, files = await self.batching(), [new_id() for _ in range(70)], {}
        store = self.backend.store
        self.patch(
            self.backend, "store", lambda each, data: files.update({each: current_file()}) or store(each, data)
        )

        async def write(blob_id):
            set_written_path(f"/{blob_id}", 7, "alice")
            return await blobs.store(blob_id, blob_id.encode())

        work = [Deferred.fromCoroutine(write(blob_id)) for blob_id in ids]
        assert [each.sha256 for each in await gatherResults(work)] == [
            hashlib.sha256(each.encode()).digest() for each in ids
        ]
        assert files == {each: (f"/{each}", "alice", 7) for each in ids}
        assert [await get(self.backend, each) for each in ids] == [each.encode() for each in ids]
        assert len(self.holder.ended()) == 1 + 2

    async def test_each_blob_of_a_batch_has_its_own_outcome(self):
        blobs, taken, fresh, cancelled = await self.batching(), new_id(), new_id(), new_id()
        await blobs.store(taken, b"old")
        work = [blobs.store(blob_id, b"new") for blob_id in (taken, fresh, cancelled)]
        work[2].cancel()
        await self.assertFailure(work[2], CancelledError)
        await self.assertFailure(work[0], ValueError)
        await work[1]
        assert (await get(self.backend, taken), await get(self.backend, fresh)) == (b"old", b"new")
        await self.assertFailure(self.backend.stat(cancelled), BlobMissing)

    async def test_a_batch_that_was_changed_in_transit_is_not_believed(self):
        blobs = await self.batching()
        store = self.backend.store
        self.patch(self.backend, "store", lambda blob_id, data: store(blob_id, data.upper()))
        for storing in [blobs.store(new_id(), b"data") for _ in range(2)]:
            await self.assertFailure(storing, PeerUnavailable)

    async def test_a_rejected_batch_is_sent_separately(self):
        blobs, ids = await self.batching(), [new_id(), new_id()]
        self.patch(small_blobs, "BATCH_PATH", "/v1/internal/unknown")
        await gatherResults([blobs.store(blob_id, b"data") for blob_id in ids])
        assert [await get(self.backend, blob_id) for blob_id in ids] == [b"data"] * 2

    async def test_sizes(self):
        backend = make_local(self)
        blobs = await make_peers(self, {THERE: Holder(self, backend).url}).blobs(THERE)
        for size in (0, 40_000, 1 << 20):
            blob_id, data = new_id(), hashlib.shake_128().digest(size)
            assert (await blobs.store(blob_id, data)).sha256 == hashlib.sha256(data).digest()
            assert await get(backend, blob_id) == data

    async def test_a_connection_is_reused_and_replaced_if_it_has_closed(self):
        requests = []

        def script(connection):
            requests.append(connection.received)
            connection.again()
            if len(requests) == 3:
                connection.wire.loseConnection()
            else:
                connection.answer("201 Created", body=REPORT)

        blobs = await self.scripted(script)
        for _ in range(3):
            await blobs.store(new_id(), b"data")
        assert b"\r\nContent-Length: 4\r\n" in requests[0]
        assert (len(requests), len(self.peer.connections), self.observed.failures) == (4, 2, [])

    async def test_responses_through_a_proxy(self):
        chunked = b"Transfer-Encoding: chunked\r\n\r\n1\r\n{\r\n%x;a=b\r\n%s\r\n0\r\n\r\n"
        response = b"HTTP/1.1 100 Continue\r\n\r\n" + HEAD + chunked % (len(REPORT) - 1, REPORT[1:])
        blobs = await self.scripted(lambda connection: connection.wire.write(response))
        assert (await blobs.store(new_id(), b"data")).size == 4

    async def closing_after(self, response):
        def script(connection):
            connection.wire.write(response)
            connection.wire.loseConnection()

        return await self.scripted(script)

    async def test_a_report_that_ends_with_its_connection(self):
        response = HEAD + b"\r\n" + b" " * 400_000 + REPORT  # takes several reads
        blobs = await self.closing_after(response)
        assert (await blobs.store(new_id(), b"data")).size == 4
        blobs = await self.closing_after(response[:-1])
        await self.assertFailure(blobs.store(new_id(), b"data"), PeerUnavailable)

    async def test_inline_content_is_short_only_if_its_length_says_so(self):
        await self.closing_after(HEAD + b"\r\ndata")
        assert await self.peers.inline_content(THERE, new_id(), 4) == b"data"
        await self.assertFailure(self.peers.inline_content(THERE, new_id(), 5), PeerUnavailable)
        await self.closing_after(HEAD + b"Content-Length: 4\r\n\r\ndata")
        assert await self.peers.inline_content(THERE, new_id(), 5) == b"data"

    async def test_unusable_responses(self):
        for response in (
            b"SSH-2.0\r\n\r\n",
            b"x" * (MAX_RESPONSE_BYTES + 1),
            b"HTTP/1.0 502 Bad Gateway\r\n\r\n<html>",
            HEAD + b"Content-Length: -1\r\n\r\n",
            HEAD + b"Content-Length: 1\r\n\r\n" + REPORT,
            HEAD + b"Content-Length: 4\r\n\r\nfine",
            HEAD + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n",
        ):
            blobs = await self.scripted(lambda connection, response=response: connection.wire.write(response))
            await self.assertFailure(blobs.store(new_id(), b"data"), PeerUnavailable)
            assert self.observed.failures[0][1] != "timeout"

    async def test_another_node_is_not_believed(self):
        blobs = await self.scripted(lambda each: each.answer("201 Created", {"X-CallFS-Instance-ID": "x"}, REPORT))
        await self.assertFailure(blobs.store(new_id(), b"data"), PeerUnavailable)

    async def test_other_content_is_deleted(self):
        blobs = await self.scripted(lambda connection: connection.answer("201 Created", body=REPORT))
        await self.assertFailure(blobs.store(new_id(), b"DATA"), PeerUnavailable)
        assert self.peer.connections[-1].received.startswith(b"DELETE")

    async def test_a_full_disk(self):
        blobs = await self.scripted(lambda connection: connection.answer("507 Insufficient Storage"))
        await self.assertFailure(blobs.store(new_id(), b"data"), InsufficientStorage)

    async def test_a_disk_that_is_full_of_protected_history(self):
        reworded = HistoryProtected.of("the disk")
        reworded.message = "other words"
        for error, is_protected in ((reworded, True), (InsufficientStorage("full"), False)):
            body = error_response(error).body
            blobs = await self.scripted(lambda peer, body=body: peer.answer("507 Insufficient Storage", body=body))
            found = await self.assertFailure(blobs.store(new_id(), b"data"), InsufficientStorage)
            assert isinstance(found, HistoryProtected) == is_protected

    async def test_cancellation_and_timeout(self):
        blobs = await self.scripted(lambda _: None, timeout_seconds=0.5)
        for is_connected in (False, True):
            storing = blobs.store(new_id(), b"data")
            if is_connected:
                await settled(lambda: any(each.received for each in self.peer.connections))
            storing.cancel()
            await self.assertFailure(storing, CancelledError)
        await settled(lambda: all(each.lost for each in self.peer.connections))
        assert not self.peers.is_suspected(THERE)
        await self.assertFailure(blobs.store(new_id(), b"data"), PeerUnavailable)
        assert self.observed.failures == [(THERE, "timeout")]
        assert self.peers.is_suspected(THERE)
