"""Probes, and the suspicion of nodes that do not respond."""

import os
import shutil

from twisted.internet.defer import CancelledError, gatherResults
from twisted.internet.task import Clock
from twisted.trial.unittest import TestCase

from callfs.backends.peer.circuit_breaker import BreakerSettings
from callfs.backends.peer.suspicion import TABLE_BYTES, SuspicionTable
from callfs.errors import PeerUnavailable
from callfs.runtime.shared_memory import shared_memory
from tests.backends.peer.support import HERE, THERE, Holder, Registry, ScriptedPeer, make_peers, unused_port
from tests.backends.support import make_local, new_folder
from tests.contract.backends import new_id, put
from tests.support.engine import settled


class SuspicionTests(TestCase):
    def setUp(self):
        self.clock, self.registry = Clock(), Registry()

    def peers(self, url, **options):
        self.registry.register(THERE, url)
        return make_peers(self, registry=self.registry, clock=self.clock, **options)

    async def test_a_node_must_have_its_disk(self):
        root = new_folder(self)
        backend = make_local(self, root)
        await put(backend, b"data")
        peers = self.peers(Holder(self, backend).url)
        assert await peers.probe(THERE)
        assert not peers.is_suspected(THERE)
        assert not self.clock.getDelayedCalls()
        shutil.rmtree(root / "blobs")
        assert not await peers.probe(THERE)
        assert peers.is_suspected(THERE)

    async def test_probes_that_fail(self):
        backend = make_local(self)
        holders = (
            Holder(self, None),
            Holder(self, backend, instance_id="other"),
            Holder(self, backend, secret="x"),
        )
        for url in (*(holder.url for holder in holders), f"http://127.0.0.1:{unused_port()}"):
            assert not await self.peers(url).probe(THERE)
        peers = self.peers(Holder(self, backend).url)
        assert not await peers.probe("unknown")
        assert not await peers.probe(HERE)
        assert not peers.is_suspected(HERE)

    async def test_probes_share_a_request_and_time_out(self):
        silent = ScriptedPeer(self, lambda _: None)
        peers = self.peers(silent.url, breaker=BreakerSettings(threshold=1))
        cancelled, *probes = (peers.probe(THERE) for _ in range(3))
        cancelled.cancel()
        await self.assertFailure(cancelled, CancelledError)
        await settled(lambda: silent.connections and silent.connections[0].received)
        self.clock.advance(1)
        assert await gatherResults(probes) == [False, False]
        assert len(silent.connections) == 1
        assert peers.is_suspected(THERE)
        await peers.blobs(THERE)
        self.clock.advance(1)
        last = peers.probe(THERE)
        await peers.close()
        assert not await last
        assert not self.clock.getDelayedCalls()

    async def test_a_failure_is_suspected_until_a_background_probe_succeeds(self):
        port = unused_port()
        breaker = BreakerSettings(threshold=1, initial_delay_seconds=100)
        peers = self.peers(f"http://127.0.0.1:{port}", breaker=breaker)
        await self.assertFailure((await peers.blobs(THERE)).stat(new_id()), PeerUnavailable)
        self.clock.advance(1)
        assert not await peers.probe(THERE)
        assert peers.is_suspected(THERE)
        await self.assertFailure(peers.blobs(THERE), PeerUnavailable)
        Holder(self, make_local(self), port=port)
        self.clock.advance(1)
        await settled(lambda: not peers.is_suspected(THERE))
        await put(await peers.blobs(THERE), b"data")
        assert not self.clock.getDelayedCalls()

    async def test_a_forgotten_node_is_no_longer_probed(self):
        peers = self.peers(f"http://127.0.0.1:{unused_port()}")
        assert not await peers.probe(THERE)
        self.registry.forget(THERE)
        self.clock.advance(1)
        await settled(lambda: not self.clock.getDelayedCalls())

    async def test_suspicion_is_shared_and_outlives_its_process(self):
        memory = shared_memory("test", TABLE_BYTES)
        self.addCleanup(os.close, memory)
        port = unused_port()
        url = f"http://127.0.0.1:{port}"
        first, second = (self.peers(url, suspected=SuspicionTable(memory)) for _ in range(2))
        assert not await first.probe(THERE)
        await first.close()
        Holder(self, make_local(self), port=port)
        await put(await second.blobs(THERE), b"data")
        assert second.is_suspected(THERE)
        assert not second.is_suspected("other")
        self.clock.advance(1)
        await settled(lambda: not second.is_suspected(THERE))
