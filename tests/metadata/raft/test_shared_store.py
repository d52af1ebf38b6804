"""The store that further processes of a cluster node have: the contract, and what is special about it."""

from typing import Any

import pytest
from twisted.internet import reactor
from twisted.internet.defer import Deferred, fail, gatherResults
from twisted.internet.task import deferLater
from twisted.trial.unittest import TestCase

from callfs.errors import InsufficientStorage, MetadataUnavailable, OutcomeUnknown, PermissionDenied
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.raft.shared_store import SharedMembership, SharedReplicatedStore, SharedState
from callfs.metadata.raft.state_files import STATE_DIRECTORY
from callfs.runtime.deferreds import returns_deferred
from callfs.telemetry.metrics import Metrics
from tests.contract.metadata import MetadataContract
from tests.contract.metadata_base import StoreTests, failure
from tests.contract.metadata_contents import ContentContract
from tests.contract.metadata_files import CreationContract
from tests.contract.metadata_links import LinkTermsContract
from tests.contract.metadata_reading import ListingContract, ReadingContract
from tests.contract.metadata_records import FeedContract, RecordContract
from tests.contract.metadata_shards import ShardContract
from tests.metadata.raft.binding import SingleLogBinding
from tests.metadata.raft.cluster import TMPFS
from tests.support.channels import channel_to
from tests.support.single_log import SingleLog


class SharedBinding(SingleLogBinding):
    """
    A state and its log, used over a channel.

    :ivar asked: what was asked over it.
    :ivar late: where there is one, the next answer waits for it.
    """

    base_folder = TMPFS
    late: Deferred[None] | None = None

    async def open_store(self) -> IMetadataStore:
        """A store with an empty state."""
        state = self.state(folder := self.folder())
        log = SingleLog(state)
        await log.start()
        self.addCleanup(log.stop)
        if self._log is None:
            self._log, self._state, self._folder = log, state, folder
        return await self.store_beside(log, state, folder)

    async def open_other(self) -> IMetadataStore:
        """One more process's store."""
        return await self.store_beside(self._log, self._state, self._folder)

    async def store_beside(self, log: Any, state: Any, folder: Any) -> SharedReplicatedStore:
        """The store of another process."""
        self.asked: list[str] = []
        channel = channel_to(self, SharedMembership(log, state).handlers)

        def ask(kind: str, body: bytes) -> Any:
            self.asked.append(kind)
            return channel.call(kind, body).addCallback(on_its_way)

        def on_its_way(answer: bytes) -> Any:
            late, self.late = self.late, None
            return answer if late is None else late.addCallback(lambda _: answer)

        self.shared = SharedState(
            ask,
            folder / STATE_DIRECTORY,
            reactor=reactor,
            pool=self.pool(),
            op_timeout_seconds=20.0,
            observer=Metrics(),
        )
        store = SharedReplicatedStore(self.shared)
        await store.open()
        await store.check()
        self.addCleanup(store.close)
        return store


@pytest.mark.full_except(
    CreationContract, ReadingContract, ListingContract, RecordContract, FeedContract, ContentContract
)
class SharedReplicatedTests(
    SharedBinding, MetadataContract, ContentContract, LinkTermsContract, ShardContract, TestCase
):
    """Commands go over the channel; the state is read from the disk."""

    provider = SharedReplicatedStore
    machine_examples = 3

    # What is opened was looked at by the process that takes part in the cluster.
    test_a_new_store_has_the_root_alone = None
    test_an_unfinished_import_is_not_opened = None
    test_only_the_expected_store_is_opened = None


class TestOverTheChannel(SharedBinding, StoreTests, TestCase):
    """What another process has to do with the one that takes part in the cluster."""

    async def test_refusals(self) -> None:
        """What the cluster refuses reaches the caller as it is."""
        log: Any = self._log
        for refusal in (
            MetadataUnavailable("no leader", 60.0),
            InsufficientStorage("the disk is full"),
            OutcomeUnknown("it didn't say"),
        ):
            log.refusal = refusal
            error = await failure(self.store.apply(self.make.create("/f")), type(refusal))
            assert vars(error) == vars(refusal)

    async def test_permissions_come_before_space(self):
        """A refusal for space would start a purge of the history."""
        await self.apply(self.make.create("/f"))
        main = await SingleLogBinding.open_other(self)
        self._log.propose = lambda *_, **__: fail(InsufficientStorage("the disk is full"))
        for store in (main, self.store):
            await failure(store.apply(self.make.put("/f")), InsufficientStorage)
            await failure(store.apply(self.make.put("/f", "bob")), PermissionDenied)

    async def test_shared_questions(self) -> None:
        """All reads that wait share a question, but none has the answer to one from before it began."""
        self.asked.clear()
        late = self.late = Deferred()
        first = [self.store.get("/") for _ in range(20)]
        while self.late is not None:
            await self.turn()
        later = [self.store.get("/") for _ in range(20)]
        assert self.asked == ["bearings"]
        late.callback(None)
        await gatherResults(first)
        await gatherResults(later)
        assert self.asked == ["bearings"] * 2

    async def test_slow_answer(self) -> None:
        """A question without an answer doesn't hold up the reads that begin after it."""
        slow: Deferred[None] = Deferred()
        self.late = slow
        first = self.store.get("/")
        await self.turn()
        while self.late is not None:
            await self.turn()
        assert await self.store.get("/") is not None
        assert not first.called
        slow.callback(None)
        assert await first is not None

    async def test_state_replaced_after_the_answer(self) -> None:
        """When the state that was named is gone by the time it is opened, the one in its place is read."""
        await self.apply(self.make.create("/f"))
        await self.replace_state()
        late = self.late = Deferred()
        reading = self.store.get("/f")
        while self.late is not None:
            await self.turn()
        await self.replace_state()
        late.callback(None)
        assert await reading is not None

    async def test_state_replaced_while_read(self) -> None:
        """Each read sees all that was acknowledged before it, whichever state it finds."""
        for number in range(70):
            await self.apply(self.make.create(f"/{number}"))
        for number in range(70, 73):
            replacing = self.replace_state()
            walks = []
            while not replacing.called:
                walks += [self.store.walk("/", limit=1000)] if len(walks) < 50 else []
                await self.turn()
            await replacing
            assert {len(inodes) for inodes in await gatherResults(walks)} == {number}
            await self.apply(self.make.create(f"/{number}"))

    async def test_replaced_and_never_read(self) -> None:
        """Where nothing is read a state that was replaced is let go of as well, so that its room is free."""
        self.shared.close_if_removed()
        assert self.shared.readers is not None
        await self.replace_state()
        self.shared.close_if_removed()
        assert self.shared.readers is None
        assert await self.store.get("/") is not None

    async def turn(self) -> None:
        """Let the reactor do what is due."""
        await deferLater(reactor, 0)  # type: ignore[arg-type]

    @returns_deferred
    async def replace_state(self) -> None:
        """Put a copy of the state in its place."""
        state: Any = self._state
        snapshot = await state.snapshot()
        received = self.folder() / "received"
        received.write_bytes(await snapshot.read(0, snapshot.size))
        await snapshot.close()
        await state.install(received, snapshot.meta)
