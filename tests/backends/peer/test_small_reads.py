"""Reading the small blobs of another node in batches."""

import msgspec
from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.trial.unittest import TestCase

from callfs.backends.blob_batch import (
    BATCH_PATH,
    MAX_BATCH_BLOBS,
    MAX_BATCHED_READ_BYTES,
)
from callfs.backends.peer.circuit_breaker import BreakerSettings, BreakerState
from callfs.backends.peer.client import Recipient
from callfs.errors import PeerUnavailable
from callfs.telemetry import tracing
from tests.backends.peer.support import (
    API_KEY,
    SECRET,
    THERE,
    Holder,
    Observed,
    ScriptedPeer,
    make_client,
    make_peers,
)
from tests.backends.support import make_local
from tests.contract.backends import get, new_id


class HolderTests(TestCase):
    async def stored(self, *contents):
        self.backend = make_local(self)
        self.holder = Holder(self, self.backend)
        self.blobs = await make_peers(self, {THERE: self.holder.url}).blobs(THERE)
        ids = [new_id() for _ in contents]
        await gatherResults([self.backend.store(*blob) for blob in zip(ids, contents, strict=True)])
        return ids

    async def check_requests(self, contents, expected):
        ids = await self.stored(*contents)
        reads = [self.blobs.read_batched(each, len(data)) for each, data in zip(ids, contents, strict=True)]
        assert await gatherResults(reads) == contents
        assert sum(event["route"] == BATCH_PATH for event in self.holder.ended()) == expected

    async def test_concurrent_reads_share_a_request(self):
        await self.check_requests([b"x" * number for number in range(MAX_BATCH_BLOBS + 1)], 2)

    async def test_the_size_of_a_response_is_limited(self):
        await self.check_requests([bytes([number]) * 100 * 1024 for number in range(9)], 3)
        await self.check_requests([bytes([number]) * MAX_BATCHED_READ_BYTES for number in range(2)], 2)

    async def test_each_read_has_its_own_outcome(self):
        intact, longer, large = await self.stored(b"data", b"longer", bytes(MAX_BATCHED_READ_BYTES + 1))
        cancelled, *reads = [self.blobs.read_batched(each, 4) for each in (intact, new_id(), longer, "a,b", intact)]
        reads.append(self.blobs.read_batched(large, MAX_BATCHED_READ_BYTES + 1))
        cancelled.cancel()
        await self.assertFailure(cancelled, CancelledError)
        assert await gatherResults(reads) == [None, None, None, b"data", None]

    async def test_a_lone_read_keeps_its_origin(self):
        (blob_id,) = await self.stored(b"data")

        async def read():
            tracing.enter(tracing.Origin("0123456789abcdef", "alice"))
            return await self.blobs.read_batched(blob_id, 4)

        assert await Deferred.fromCoroutine(read()) == b"data"
        assert self.holder.ended()[-1]["origin_request_id"] == "0123456789abcdef"

    async def status(self, listed, secret=SECRET):
        path = f"{BATCH_PATH}?blobs={listed}"
        client = make_client(self, secret)
        return (await client.short_request(Recipient(THERE), "GET", self.holder.url, path, {}, b"", 5.0)).status

    async def test_only_peers_may_read(self):
        (blob_id,) = await self.stored(b"data")
        assert [await self.status(f"{blob_id}:4", secret) for secret in (SECRET, API_KEY)] == [200, 401]

    async def test_invalid_lists_are_rejected(self):
        await self.stored(b"data")
        too_many = ",".join(["a:1"] * (MAX_BATCH_BLOBS + 1))
        too_large = ",".join([f"a:{MAX_BATCHED_READ_BYTES}"] * 17)
        for listed in ("", "a", "a:1,", "a:-1", "a/b:1", f"a:{MAX_BATCHED_READ_BYTES + 1}", too_many, too_large):
            assert await self.status(listed) == 400, listed


class ScriptedTests(TestCase):
    async def scripted(self, on_batch, **options):
        """Return the backend of a peer that answers batches with a script."""

        def script(connection):
            is_batch = BATCH_PATH.encode() in connection.received
            connection.again()
            if is_batch:
                on_batch(connection)
            else:
                connection.answer("200 OK", {}, b"data")

        self.observed = Observed()
        peers = make_peers(self, {THERE: ScriptedPeer(self, script).url}, observer=self.observed, **options)
        blobs = await peers.blobs(THERE)
        assert await get(blobs, new_id()) == b"data"
        return blobs

    def opens(self):
        return self.observed.requests.count((THERE, "open"))

    async def test_an_unusable_response_leaves_each_read_to_its_own_request(self):
        for status, body in (("405 No", b""), ("200 OK", b"\xc1"), ("200 OK", msgspec.msgpack.encode([b"data"]))):
            blobs = await self.scripted(lambda connection, answer=(status, {}, body): connection.answer(*answer))
            assert await gatherResults([blobs.read_batched(new_id(), 4) for _ in range(2)]) == [None, None]
            assert self.opens() == 2

    async def test_a_lost_connection_counts_once_for_the_breaker(self):
        blobs = await self.scripted(lambda connection: connection.wire.abortConnection())
        assert await gatherResults([blobs.read_batched(new_id(), 4) for _ in range(5)]) == [None] * 5
        assert await get(blobs, new_id()) == b"data"

    async def test_a_timeout_fails_each_read_and_counts_each_for_the_breaker(self):
        blobs = await self.scripted(lambda _: None, breaker=BreakerSettings(threshold=2), timeout_seconds=1.0)
        for read in [blobs.read_batched(new_id(), 4) for _ in range(2)]:
            await self.assertFailure(read, PeerUnavailable)
        assert self.observed.breakers[THERE] is BreakerState.OPEN
