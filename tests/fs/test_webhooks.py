"""Retries, leases and resets on a fake clock, and the address guard with a fake resolver and a fake network."""

import secrets
from ipaddress import ip_address, ip_network

import pytest
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionRefusedError
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from callfs.errors import BadRequest, Conflict, MetadataUnavailable
from callfs.fs.changes.feed import ChangeFeed
from callfs.fs.webhooks.addresses import AddressGuard, is_allowed
from callfs.fs.webhooks.records import PROGRESS, Hook, write
from callfs.fs.webhooks.registry import MAX_HOOKS, Webhooks
from callfs.fs.webhooks.sender import TIMEOUT_SECONDS, Outcome, Sender, retry_after_seconds
from callfs.fs.webhooks.signing import fingerprint
from callfs.jobs.feed_trimming import FeedTrimmer
from callfs.jobs.webhooks import LEASE_SECONDS, DeliveryContext, Dispatcher
from callfs.telemetry.metrics import Metrics
from tests.support.engine import ADMIN, EngineCase
from tests.support.feed import CountingStore

URL = "https://receiver.example/hook"
MASTER = b"a master secret"
PUBLIC = "93.184.216.34"


class RecordingSender:
    """A sender that appends each attempt to a list, as ``(node, kind and path, seconds)``."""

    masters = (MASTER,)

    def __init__(self, case, node):
        self._case, self._node = case, node

    async def check(self, url):
        pass

    async def send_change(self, hook, event):
        return self._attempt(f"{event.kind} {event.path}")

    async def send_notice(self, hook, kind, at):
        return self._attempt(kind)

    def _attempt(self, text):
        self._case.attempts.append((self._node, text, self._case.clock.seconds()))
        return self._case.outcome


class TestDelivery(EngineCase):
    async def setUp(self):
        await super().setUp()
        self.attempts = []
        self.outcome = Outcome(204, None)
        self.stores = {}
        store = self.store.inner
        sender = RecordingSender(self, "api")
        self.webhooks = Webhooks(
            store, ChangeFeed(store, self.clock), sender, self.now, secrets.token_bytes, lambda: None
        )

    async def add(self, path="/"):
        return (await self.webhooks.add(ADMIN, URL, path))[0].hook

    async def start(self, node):
        self.stores[node] = store = CountingStore(self.store.inner)
        context = DeliveryContext(
            instance_id=node,
            metadata=store,
            feed=ChangeFeed(store, self.clock),
            sender=RecordingSender(self, node),
            now=self.now,
            clock=self.clock,
            metrics=Metrics(),
        )
        dispatcher = Dispatcher(context)
        dispatcher.startService()
        self.addCleanup(dispatcher.stopService)
        await self.idle()
        return dispatcher

    async def run_for(self, seconds, step=1):
        for _ in range(round(seconds / step)):
            await self.advance(step)

    def sent(self):
        return [f"{node}: {text}" for node, text, _ in self.attempts]

    async def test_without_webhooks(self):
        await self.start("one")
        await self.run_for(20)
        assert self.stores["one"].calls == {"records": 5}

    async def test_unrelated_changes_cost_no_writes_and_do_not_expire_the_cursor(self):
        await self.add("/inbox")
        first = await self.start("one")
        for number in range(30):
            await self.put(f"/{number}")
        await self.run_for(11)
        assert self.stores["one"].calls["apply"] == 4  # three for the lease
        await first.stopService()
        await self.trim()
        await self.put("/inbox")
        await self.start("one")
        assert self.sent() == ["one: created /inbox"]

    async def trim(self):
        trimmer = FeedTrimmer(self.store.inner, 1, 10**9, self.now, self.clock, Metrics())
        trimmer.startService()
        await self.idle()
        await trimmer.stopService()

    async def test_a_receiver_that_is_down_for_hours(self):
        self.patch_lease(10 * 3600)
        self.outcome = Outcome(None, "refused")
        await self.add()
        await self.put("/a")
        await self.put("/b")
        await self.start("one")
        await self.run_for(6 * 3600, step=300)
        times = [seconds for _, _, seconds in self.attempts]
        assert times[-1] - times[-2] == 3600
        assert set(self.sent()) == {"one: created /a"}
        self.outcome = Outcome(204, None)
        await self.advance(3600)
        assert self.sent()[-2:] == ["one: created /a", "one: created /b"]

    def patch_lease(self, seconds):
        """Let the clock move in large steps without losing the lease."""
        patch = pytest.MonkeyPatch()
        patch.setattr("callfs.jobs.webhooks.LEASE_SECONDS", seconds)
        self.addCleanup(patch.undo)

    async def test_a_successful_test_ends_the_backoff(self):
        self.outcome = Outcome(500, "failed")
        hook = await self.add()
        await self.put("/a")
        await self.start("one")
        await self.run_for(25)
        self.attempts.clear()
        self.outcome = Outcome(204, None)
        await self.webhooks.test(hook.id)
        await self.run_for(1)
        assert self.sent() == ["api: test", "one: created /a"]

    async def test_retry_after(self):
        self.outcome = Outcome(429, "busy", 7)
        await self.add()
        await self.put("/a")
        await self.start("one")
        await self.run_for(8)
        first, second = (seconds for _, _, seconds in self.attempts)
        assert second - first == 7

    async def test_skip_drops_only_a_message_that_has_failed(self):
        self.outcome = Outcome(400, "rejected")
        hook = await self.add()
        await self.put("/a")
        await self.put("/b")
        await self.start("one")
        await self.run_for(25)
        self.attempts.clear()
        assert await self.webhooks.skip(hook.id) == ("created", "/a", "rejected (sent by one)")
        with pytest.raises(Conflict):
            await self.webhooks.skip(hook.id)
        self.outcome = Outcome(204, None)
        await self.run_for(20)
        assert self.sent() == ["one: created /b"]

    async def test_skip_after_the_cursor_expired(self):
        self.outcome = Outcome(400, "rejected")
        hook = await self.add()
        await self.put("/lost")
        await self.put("/lost-too")
        await self.start("one")
        await self.trim()
        with pytest.raises(Conflict, match="webhook enable"):
            await self.webhooks.skip(hook.id)
        await self.webhooks.enable(hook.id)
        await self.run_for(1)
        await self.put("/later")
        with pytest.raises(Conflict, match="is a reset"):
            await self.webhooks.skip(hook.id)
        await self.run_for(1)
        assert "reset" in self.sent()[-1]

    async def test_one_node_delivers_and_another_takes_over(self):
        await self.add()
        await self.start("one")
        await self.start("two")
        await self.run_for(2 * LEASE_SECONDS)
        await self.put("/a")
        await self.run_for(1)
        self.stores["one"].error = MetadataUnavailable("cut off")
        await self.put("/b")
        await self.run_for(LEASE_SECONDS + 2)
        self.stores["one"].error = None
        await self.put("/c")
        await self.run_for(3)
        assert self.sent() == ["one: created /a", "two: created /b", "two: created /c"]

    async def test_a_stopping_node_hands_over_immediately(self):
        await self.add()
        first = await self.start("one")
        await self.start("two")
        await first.stopService()
        await self.put("/a")
        await self.run_for(1)
        assert self.sent() == ["two: created /a"]

    async def test_reset_after_the_cursor_expired(self):
        """The reset survives a restart, and precedes the changes made while the receiver was down."""
        await self.add()
        await self.put("/lost")
        await self.put("/lost-too")
        await self.trim()
        self.outcome = Outcome(500, "failed")
        first = await self.start("one")
        await self.put("/later")
        assert (await self.webhooks.statuses())[0].backlog == 2
        await first.stopService()
        self.outcome = Outcome(204, None)
        await self.start("one")
        assert self.sent() == ["one: reset", "one: reset", "one: created /later"]

    async def test_reset_after_an_import(self):
        hook = await self.add()
        progress = await PROGRESS.read(self.store.inner, hook.id)
        await self.store.inner.apply(write(0, hook.id, progress.delete()))
        await self.start("one")
        assert self.sent() == ["one: reset"]

    async def test_removal_by_another_node(self):
        hook = await self.add()
        await self.start("one")
        await self.webhooks.remove(hook.id)
        await self.put("/a")
        await self.run_for(2, step=0.5)
        assert self.sent() == []
        assert await self.store.inner.records("hook", "k") == []

    async def test_limit(self):
        for _ in range(MAX_HOOKS):
            await self.add()
        with pytest.raises(Conflict):
            await self.add()


@pytest.mark.parametrize(
    "address",
    "0.0.0.0 10.1.2.3 100.64.0.1 127.0.0.2 169.254.0.1 172.16.0.1 192.168.0.1 224.0.0.1 255.255.255.255 "  # noqa: SIM905
    ":: ::1 ::a00:1 fe80::1 fec0::1 fd00::1 ff0e::1 64:ff9b::a00:1 2002:a00:1::1 2001::1".split(),
)
def test_private_addresses_need_an_allowed_network(address):
    assert not is_allowed(ip_address(address), [ip_network("203.0.113.0/24")])
    assert is_allowed(ip_address(address), [ip_network(address)])


@pytest.mark.parametrize("address", [PUBLIC, "2606:2800:220:1::1", f"64:ff9b::{PUBLIC}"])
def test_public_addresses(address):
    assert is_allowed(ip_address(address), [])


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("120", 120),
        ("Thu, 01 Jan 1970 00:01:00 GMT", 50),
        ("9" * 400, 86400),
        ("", 0),
        ("-1", 0),
        ("nan", 0),
        ("²", 0),
    ],
    ids=lambda value: str(value)[:9],
)
def test_forms_of_retry_after(text, seconds):
    assert retry_after_seconds(text, 10_000_000) == seconds


class TestGuard(SynchronousTestCase):
    """No connection is made: the reactor only records the attempts."""

    def setUp(self):
        self.addresses = []
        self.reactor = MemoryReactorClock()
        self.reactor.nameResolver = self
        self.sender = Sender(self.reactor, AddressGuard(self.reactor, []), [MASTER], lambda: 0, str)
        self.hook = Hook(id="0", url=URL, path="/", fingerprint=fingerprint(MASTER), created_by="", created_at=0)

    def resolveHostName(self, receiver, name):
        assert name == "receiver.example"
        for each in self.addresses:
            receiver.addressResolved((IPv6Address if ":" in each else IPv4Address)("TCP", each, 0))
        receiver.resolutionComplete()

    def send(self):
        return Deferred.fromCoroutine(self.sender.send_notice(self.hook, "test", 0))

    def test_a_name_with_a_private_address_is_refused(self):
        self.addresses = ["fd00::1", "::ffff:10.0.0.1"]
        error = self.failureResultOf(self.sender.check(URL), BadRequest).value
        assert 'webhooks: {allowed_networks: ["10.0.0.1"]}' in error.message

    def test_a_name_that_becomes_private_is_refused(self):
        self.addresses = [PUBLIC]
        self.successResultOf(self.sender.check(URL))
        self.addresses = ["10.0.0.1"]
        assert "allowed_networks" in self.successResultOf(self.send()).error
        assert self.reactor.tcpClients == []

    def test_only_the_allowed_addresses_are_tried(self):
        self.addresses = ["10.0.0.1", "2606:2800:220:1::1", "fd00::1", PUBLIC]
        sending = self.send()
        for attempt in range(2):
            self.reactor.tcpClients[attempt][2].clientConnectionFailed(None, Failure(ConnectionRefusedError()))
        assert [each[:2] for each in self.reactor.tcpClients] == [("2606:2800:220:1::1", 443), (PUBLIC, 443)]
        assert "refused" in self.successResultOf(sending).error

    def test_an_unknown_name_is_accepted_but_fails(self):
        self.successResultOf(self.sender.check(URL))
        assert "resolved" in self.successResultOf(self.send()).error

    def test_timeout(self):
        self.addresses = [PUBLIC, "2606:2800:220:1::1"]
        sending = self.send()
        self.reactor.advance(TIMEOUT_SECONDS)
        assert "did not respond" in self.successResultOf(sending).error
        assert len(self.reactor.tcpClients) == 1
