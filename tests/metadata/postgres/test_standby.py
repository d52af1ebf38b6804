"""The PostgreSQL store while its synchronous standby is down."""

from twisted.internet.threads import deferToThread
from twisted.trial.unittest import TestCase

from callfs.errors import MetadataUnavailable, OutcomeUnknown
from callfs.metadata.feed import CHANGES
from callfs.metadata.records import prefix_range
from tests.contract.metadata_base import failure
from tests.metadata.postgres.test_faults import Harried
from tests.support.waiting import eventually

WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


class StandbyDownTests(Harried, TestCase):
    async def setUp(self) -> None:
        await super().setUp()
        self.addCleanup(self.server().configure, synchronous_standby_names="")
        self.server().configure(synchronous_standby_names="absent")

    async def interrupt_first_wait(self, function: str) -> None:
        """End the wait of a commit, which makes it visible on the primary, and expect no success."""
        outcome = failure(self.store.apply(self.make.create("/f")), OutcomeUnknown)
        await deferToThread(eventually, lambda: self.server().execute(f"SELECT {function}(pid) {WAITING}"))
        await outcome
        assert await self.store.get("/f") is not None

    async def test_terminated_session(self) -> None:
        await self.interrupt_first_wait("pg_terminate_backend")

    async def test_canceled_wait(self) -> None:
        await self.interrupt_first_wait("pg_cancel_backend")

    async def test_stalled_commit(self) -> None:
        """The store is not ready, leaves no further sessions waiting, and recovers with the standby."""
        await failure(self.store.apply(self.make.create("/first")), OutcomeUnknown)
        for refused in (self.store.check(), *(self.store.apply(self.make.create(f"/{n}")) for n in range(5))):
            assert "synchronous standby" in str(await failure(refused, MetadataUnavailable))
        assert self.server().execute(f"SELECT count(*) {WAITING}") == [(1,)]
        self.server().configure(synchronous_standby_names="")
        await self.eventually(self.store.check)
        await self.store.apply(self.make.create("/later"))

    async def test_feed_positions_need_the_standby(self) -> None:
        """A reader gets no positions that a failover could assign again."""
        self.server().configure(synchronous_standby_names="")
        await self.store.apply(self.make.create("/f"))
        self.server().configure(synchronous_standby_names="absent")
        outcome = failure(self.store.records(*prefix_range(CHANGES.prefix)), MetadataUnavailable)
        await deferToThread(eventually, lambda: self.server().execute(f"SELECT pg_cancel_backend(pid) {WAITING}"))
        assert "synchronous standby" in str(await outcome)
