"""A node that is being drained gets nothing new, as long as another one can take it."""

from collections.abc import AsyncIterator

from callfs.errors import BadRequest, Conflict
from callfs.jobs.redundancy.drain import drain_batch, mark_draining
from callfs.metadata.decisions.instances import draining_in
from callfs.model import LocalPlacement
from callfs.storage.cluster_state import ALIVE_SECONDS, CACHE_SECONDS
from tests.fs.test_coded_content import CODED, CONTENT, CodedCase
from tests.support.engine import ADMIN, ALICE, NODE, upload
from tests.support.nodes import SECOND, THIRD


async def in_pieces(data: bytes) -> AsyncIterator[bytes]:
    """A body that comes little by little."""
    for start in range(0, len(data), 3):
        yield data[start : start + 3]


class ClosedCase(CodedCase):
    """The second node is closed, and has had the time to learn of it."""

    async def setUp(self) -> None:
        await super().setUp()
        await self.put_at(SECOND, "/before")
        done = await drain_batch(self.filesystem.context, SECOND, None)
        assert (done.moved, done.closing) == (1, True)
        await self.advance(CACHE_SECONDS)

    async def is_empty(self) -> bool:
        """Whether the second node has nothing that a file needs."""
        return not await self.store.list_blobs("", 1000, SECOND)


class TestClosed(ClosedCase):
    async def test_new_files(self) -> None:
        """Whole ones, in memory or as they come, and those in shards; also through the node itself."""
        for name in (NODE, SECOND):
            await self.put_at(name, f"/{name}/whole")
            await self.nodes[name].session(ALICE).write(f"/{name}/streamed", *upload(in_pieces(b"content")))
            await self.put_at(name, f"/{name}/coded", CONTENT, coding=CODED)
            assert await self.read_at(SECOND, f"/{name}/streamed") == b"content"
            assert await self.read_at(THIRD, f"/{name}/coded") == CONTENT
        assert await self.is_empty()
        await self.all_named()

    async def test_the_others_share_them(self) -> None:
        """The node's new files are spread over the others."""
        for number in range(10):
            await self.put_at(SECOND, f"/{number}")
            await self.advance(CACHE_SECONDS)
        places = {(await self.places_of(f"/{number}"))[0] for number in range(10)}
        assert places == {self.on(NODE), self.on(THIRD)}

    async def test_the_nodes_are_asked_for_once(self) -> None:
        """Of the files that come within a second only the first one costs the store a further question."""
        before = self.store.steps.passed["instances"]
        for number in range(5):
            await self.nodes[SECOND].session(ALICE).write(f"/{number}", *upload(in_pieces(b"content")))
        assert self.store.steps.passed["instances"] == before + 1
        assert await self.is_empty()

    async def test_no_other_node(self) -> None:
        """Where the others are silent, new files stay here; the next pass of the drain takes them along."""
        await self.advance(ALIVE_SECONDS + 1)
        await self.heartbeat(SECOND)
        await self.put_at(SECOND, "/f")
        await self.put_at(SECOND, "/coded", CONTENT, coding=CODED)
        assert await self.places_of("/f") == [self.on(SECOND)]
        assert {shard.placement for shard in await self.shards_of("/coded")} == {LocalPlacement(SECOND)}
        await self.heartbeat(NODE, THIRD)
        done = await drain_batch(self.filesystem.context, SECOND, None)
        assert (done.failed, done.closing) == ((), False)
        assert await self.is_empty()

    async def test_asked_for(self) -> None:
        """Nobody moves a file there, and no other node is drained to it."""
        await self.put_at(NODE, "/f")
        await self.refused(Conflict, self.move_at(NODE, "/f", "/f", principal=ADMIN, instance=SECOND))
        await self.refused(BadRequest, drain_batch(self.filesystem.context, THIRD, self.on(SECOND)))
        held = len(await self.store.list_blobs("", 1000, NODE))
        assert (await drain_batch(self.filesystem.context, NODE, None)).moved == held
        assert await self.places_of("/f") == [self.on(THIRD)]

    async def test_a_file_from_s3(self) -> None:
        """What is to be on some node's disk comes to another one's."""
        await self.put_at(SECOND, "/f", backend="s3")
        await self.move_at(SECOND, "/f", "/f", backend="localfs")
        assert await self.is_empty()
        assert await self.read_at(SECOND, "/f") == b"content"

    async def test_opened_again(self) -> None:
        """It is a place as before."""
        assert draining_in(await self.store.get("/")) == {SECOND}
        assert [
            await mark_draining(self.filesystem.context, SECOND, False),
            await mark_draining(self.filesystem.context, SECOND, False),
        ] == [True, False]
        await self.advance(CACHE_SECONDS)
        await self.put_at(SECOND, "/f")
        assert await self.places_of("/f") == [self.on(SECOND)]


class TestSecondCopies(ClosedCase):
    options = {"replica_backend": "localfs", "default_backend": "s3", "require_replica_success": True}

    async def test_second_copies(self) -> None:
        """Those of files in S3, which the node would have."""
        await self.put_at(SECOND, "/f")
        assert len(await self.places_of("/f")) == 2
        assert await self.is_empty()
