"""Files in shards, through the same doors as all others."""

import hashlib
from collections.abc import Mapping
from typing import Any

import pytest
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from callfs.backends.interfaces import IBlobReader
from callfs.errors import (
    BadRequest,
    ChecksumMismatch,
    ContentLost,
    InsufficientShards,
    InsufficientStorage,
    PayloadTooLarge,
    PeerUnavailable,
    PreconditionFailed,
    ServerBusy,
)
from callfs.fs.write.spec import Coding, ExpectedDigest, WriteSpec
from callfs.jobs.redundancy.drain import drain_batch
from callfs.model import (
    ErasurePlacement,
    InlinePlacement,
    LocalPlacement,
    Preconditions,
    S3Placement,
    Shard,
)
from callfs.storage.context import REPORT_INTERVAL_SECONDS
from callfs.storage.placement.rules import backend_of
from callfs.storage.settings import ErasureSettings
from callfs.web.semantics.representation import erasure_tolerance
from tests.support.engine import ALICE, NODE, Feed, read_all, redeem, settled, upload
from tests.support.nodes import NODES, SECOND, THIRD, NodesCase

CODED = Coding()
CHUNK = 4096
CONTENT = hashlib.shake_256(b"content").digest(5 * 4 * CHUNK + 77)


class CodedCase(NodesCase):
    """
    A test with three nodes that code files, 4+2 in chunks of 4 KiB.

    :cvar erasure: further settings.
    """

    erasure: Mapping[str, Any] = {}

    async def setUp(self) -> None:
        self.options = {**self.options, "erasure": ErasureSettings(enabled=True, chunk_size=CHUNK, **self.erasure)}
        await super().setUp()

    async def shards_of(self, path: str) -> tuple[Shard, ...]:
        """The shards of a file."""
        return (await self.blob_of(path)).shards

    def disk_of(self, shard: Shard) -> Any:
        """The disk that has a shard."""
        assert isinstance(shard.placement, LocalPlacement)
        return self.disks[shard.placement.instance_id].inner

    async def stored_blobs(self) -> int:
        """How many blobs there are on all disks."""
        return sum([len(await self.ids_at(disk)) for disk in self.disks.values()])


class TestCodedFiles(CodedCase):
    async def test_it_reads_back_on_every_node(self) -> None:
        """Byte for byte, from shards on all nodes."""
        for number, size in enumerate((0, 1, CHUNK, 4 * CHUNK, 4 * CHUNK + 1, len(CONTENT))):
            path = f"/f{number}"
            inode = await self.put_at(SECOND, path, CONTENT[:size], coding=CODED)
            assert inode.blob is not None
            assert inode.blob.placement == ErasurePlacement(4, 2, CHUNK)
            assert (inode.size, inode.blob.sha256) == (size, hashlib.sha256(CONTENT[:size]).digest())
            assert erasure_tolerance(inode) == 1
            for name in NODES:
                assert await self.read_at(name, path) == CONTENT[:size]

    async def test_any_node_can_be_lost(self) -> None:
        """The two others have the file."""
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        for name in NODES:
            self.network.down = {name}
            for other in set(NODES) - {name}:
                assert await self.read_at(other, "/f") == CONTENT

    async def test_too_many_nodes_are_lost(self) -> None:
        """503, and never a short body; the file is back with its nodes."""
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        self.network.down = {SECOND, THIRD}
        await self.refused(InsufficientShards, self.read_at(NODE, "/f"))
        self.network.down = set()
        assert await self.read_at(NODE, "/f") == CONTENT

    async def test_lost_for_certain(self) -> None:
        """When more shards are gone than may be."""
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        for shard in (await self.shards_of("/f"))[:3]:
            await self.disk_of(shard).delete(shard.id)
        await self.refused(ContentLost, self.read_at(NODE, "/f"))
        assert self.metrics.of["error", "engine", "blob_missing"] == 1

    async def test_replaced_while_it_is_read(self) -> None:
        """A reader finishes on what it has open; when it can't, nothing is said to be lost."""
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        readers = [(await self.filesystem.session(ALICE).open("/f")).reader for _ in range(2)]
        await readers[0].read(0, 4 * CHUNK)
        old = await self.shards_of("/f")
        await self.put_at(SECOND, "/f", CONTENT[1:])
        for shard in old:
            await self.disk_of(shard).delete(shard.id)
        assert await readers[0].read(4 * CHUNK, len(CONTENT)) == CONTENT[4 * CHUNK :]
        await self.refused(InsufficientShards, readers[1].read(0, 1))
        assert self.metrics.of["error", "engine", "blob_missing"] == 0
        for reader in readers:
            reader.close()

    async def test_damage_is_told(self) -> None:
        """The operator learns of it, once a minute, and the repair begins at once; the client learns nothing."""
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        shard = (await self.shards_of("/f"))[1]
        await self.disk_of(shard).delete(shard.id)
        ordered = self.ordered
        for _ in range(3):
            assert await self.read_at(NODE, "/f") == CONTENT
        assert self.metrics.of["error", "engine", "shard_damaged"] == 1
        await settled(lambda: self.ordered > ordered)
        await self.advance(REPORT_INTERVAL_SECONDS)
        assert await self.read_at(NODE, "/f") == CONTENT
        assert self.metrics.of["error", "engine", "shard_damaged"] == 2
        assert self.metrics.of["error", "engine", "blob_checksum_mismatch"] == 0

    async def test_a_replacement_keeps_the_profile(self) -> None:
        """As it keeps backend and node; a new client needs to know nothing of it."""
        await self.put_at(NODE, "/f", CONTENT, coding=Coding(data_shards=2, parity_shards=1))
        inode = await self.put_at(SECOND, "/f", CONTENT[1:])
        assert inode.blob is not None
        assert inode.blob.placement == ErasurePlacement(2, 1, CHUNK)
        assert await self.read_at(THIRD, "/f") == CONTENT[1:]
        assert (await self.put_at(NODE, "/f", CONTENT, coding=CODED)).blob.placement == ErasurePlacement(
            2, 1, CHUNK
        )

    async def test_an_overwrite_can_request_shards(self):
        await self.put_at(NODE, "/plain", b"x")
        replaced = await self.put_at(NODE, "/plain", CONTENT, coding=CODED)
        assert replaced.blob.placement == ErasurePlacement(4, 2, CHUNK)

    async def test_conditions_and_digests(self) -> None:
        """They hold as for any file, and what is refused leaves no shard."""
        inode = await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        there = await self.stored_blobs()
        wrong = (ExpectedDigest("sha256", bytes(32)), ExpectedDigest("md5", bytes(16)))
        for digest in wrong:
            await self.refused(ChecksumMismatch, self.put_at(NODE, "/f", CONTENT, digests=(digest,)))
        right = ExpectedDigest("md5", hashlib.md5(CONTENT, usedforsecurity=False).digest())
        stale = Preconditions(if_match=('"other"',))
        await self.refused(PreconditionFailed, self.put_at(NODE, "/f", CONTENT, preconditions=stale))
        assert await self.stored_blobs() == there
        current = Preconditions(if_match=(inode.etag or "",))
        await self.put_at(NODE, "/f", CONTENT, preconditions=current, digests=(right,))

    async def test_a_link(self) -> None:
        """A file that can't be read just now doesn't cost it."""
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        link = await self.filesystem.links.issue(ALICE, "/f", 60)
        self.network.down = {SECOND, THIRD}
        await self.refused(InsufficientShards, redeem(self.filesystem, link.token))
        self.network.down = set()
        assert await read_all(await redeem(self.filesystem, link.token)) == CONTENT

    async def test_copies(self) -> None:
        """From shards to a backend, and back."""
        await self.put_at(NODE, "/coded", CONTENT, coding=CODED)
        await self.filesystem.session(ALICE).copy_file("/coded", "/plain", WriteSpec(create_only=True))
        assert (await self.blob_of("/plain")).placement == self.on(NODE)
        await (
            self.nodes[SECOND]
            .session(ALICE)
            .copy_file("/plain", "/again", WriteSpec(create_only=True, coding=CODED))
        )
        assert len(await self.shards_of("/again")) == 6
        assert await self.read_at(THIRD, "/again") == await self.read_at(THIRD, "/plain") == CONTENT


class TestLongFiles(CodedCase):
    erasure = {"data_shards": 1, "parity_shards": 255}

    async def test_a_folder_with_a_file_that_is_too_long(self) -> None:
        """It stays as it is, and the others come into shards; by itself it is refused."""
        longest = 512 * CHUNK
        for path, size in (("/d/a", longest + 1), ("/d/b", 5)):
            await self.put_at(NODE, path, bytes(size))
        await self.move_at(NODE, "/d", "/d", backend="erasure")
        assert [backend_of((await self.blob_of(path)).placement) for path in ("/d/a", "/d/b")] == [
            "localfs",
            "erasure",
        ]
        await self.refused(PayloadTooLarge, self.move_at(NODE, "/d/a", "/d/a", backend="erasure"))


class TestMoving(CodedCase):
    async def test_to_shards_and_back(self) -> None:
        """The same file, with its entity tag; nothing stays of what it was."""
        before = await self.put_at(NODE, "/f", CONTENT)
        for options, placement in (
            ({"backend": "erasure"}, ErasurePlacement(4, 2, CHUNK)),
            ({"backend": "localfs", "instance": SECOND}, LocalPlacement(SECOND)),
            ({"backend": "erasure"}, ErasurePlacement(4, 2, CHUNK)),
            ({"backend": "s3"}, S3Placement()),
        ):
            inode = await self.move_at(THIRD, "/f", "/f", **options)
            assert inode.blob is not None
            assert (inode.blob.placement, inode.etag) == (placement, before.etag)
            assert await self.read_at(NODE, "/f") == CONTENT
            stored = {each.id for each in inode.blob.stored_blobs()}
            for place in (*self.disks.values(), self.s3):
                ids = set(await self.ids_at(place))
                assert ids == await self.store.named_blobs(sorted(ids))
                assert len(ids & stored) == len([each for each in inode.blob.stored_blobs() if each.id in ids])

    async def test_a_shard_that_is_given_up(self) -> None:
        """If a node fails while a file is being coded, the others take its shards until it is back."""
        await self.put_at(NODE, "/f", CONTENT)
        self.disks[SECOND].steps.fail("commit", PeerUnavailable("gone"))
        await self.move_at(NODE, "/f", "/f", backend="erasure")
        assert await self.layout_of("/f") == {NODE: 3, THIRD: 3}
        await self.reconcile()
        assert await self.layout_of("/f") == dict.fromkeys(NODES, 2)

    async def test_other_shards(self) -> None:
        """With other numbers it is coded anew, with the same it stays."""
        before = await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        assert before.blob is not None
        same = await self.move_at(SECOND, "/f", "/g", backend="erasure")
        assert same.blob == before.blob
        settings = self.settings(SECOND, erasure=ErasureSettings(enabled=True, data_shards=2, parity_shards=1))
        self.nodes[SECOND] = self.make_node(SECOND, settings=settings)
        inode = await self.move_at(SECOND, "/g", "/g", backend="erasure")
        assert inode.blob is not None
        assert len(inode.blob.shards) == 3
        assert await self.read_at(THIRD, "/g") == CONTENT

    async def test_a_node_alone_asks_for_nothing(self) -> None:
        """Shards are on many; and an instance makes no sense with them."""
        before = await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        moved = await self.move_at(NODE, "/f", "/g", instance=SECOND)
        assert moved.blob == before.blob
        await self.refused(BadRequest, self.move_at(NODE, "/g", "/g", backend="erasure", instance=SECOND))

    async def test_a_drained_node_is_never_said_to_be_empty(self) -> None:
        """As long as shards are on it: whoever takes it away then would lose them."""
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        progress = await drain_batch(self.filesystem.context, SECOND, None, "", 100)
        assert progress.failed or not await self.store.list_blobs(instance_id=SECOND)

    async def test_written_while_it_moves(self) -> None:
        """New content follows its file into shards, and out of them."""
        for path, options, target in (("/f", {}, "erasure"), ("/g", {"coding": CODED}, "localfs")):
            await self.put_at(NODE, path, CONTENT, **options)
            feed = Feed()
            feed.give(CONTENT[:50])
            writing = Deferred.fromCoroutine(
                self.nodes[SECOND].session(ALICE).write(path, *upload(aiter(feed)))  # type: ignore[arg-type]
            )
            await self.move_at(THIRD, path, path, backend=target)
            feed.give(CONTENT[50:99])
            feed.give(None)
            await writing
            await self.reconcile()
            assert backend_of((await self.blob_of(path)).placement) == target
            assert await self.read_at(NODE, path) == CONTENT[:99]
        await self.all_named()


class TestWriting(CodedCase):
    async def begun(self, feed: Feed, name: str = NODE) -> Any:
        """An upload of which the first stripes are there."""
        feed.give(bytes(1 << 20))
        return self.nodes[name].session(ALICE).write("/f", *upload(aiter(feed), coding=CODED))  # type: ignore[arg-type]

    async def test_a_node_is_lost_during_an_upload(self) -> None:
        """The upload succeeds all the same, with enough shards."""
        for lost in (SECOND, THIRD):
            body = bytes(1 << 20) + CONTENT
            stage = self.disks[lost].steps
            stage.fail("write", None, None, PeerUnavailable("gone"), PeerUnavailable("gone"))
            inode = await self.put_at(NODE, f"/{lost}", body, coding=CODED)
            assert inode.blob is not None
            assert len(inode.blob.shards) >= 5
            assert await self.read_at(NODE, f"/{lost}") == body

    async def test_silent_nodes_get_nothing(self) -> None:
        """Nor do those that can't be reached."""
        await self.advance(61)
        await self.heartbeat(NODE, THIRD)
        self.network.down = {SECOND}
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        assert {shard.placement for shard in await self.shards_of("/f")} == {self.on(NODE), self.on(THIRD)}
        await self.heartbeat(SECOND)
        await self.put_at(NODE, "/g", CONTENT, coding=CODED)
        assert {shard.placement for shard in await self.shards_of("/g")} == {self.on(NODE), self.on(THIRD)}

    async def test_chosen_nodes(self) -> None:
        """For this upload; an unknown one is refused, and a silent one passed over."""
        await self.put_at(NODE, "/f", CONTENT, coding=Coding(instances=(SECOND, THIRD)))
        assert {shard.placement for shard in await self.shards_of("/f")} == {self.on(SECOND), self.on(THIRD)}
        await self.refused(BadRequest, self.put_at(NODE, "/g", CONTENT, coding=Coding(instances=("node-9",))))
        await self.advance(61)
        await self.heartbeat(THIRD)
        await self.put_at(NODE, "/g", CONTENT, coding=Coding(instances=(SECOND, THIRD)))
        assert {shard.placement for shard in await self.shards_of("/g")} == {self.on(THIRD)}
        await self.refused(PeerUnavailable, self.put_at(NODE, "/h", CONTENT, coding=Coding(instances=(SECOND,))))

    async def test_no_room(self) -> None:
        """507, and nothing stays."""
        for disk in self.disks.values():
            disk.steps.fail("stage", *[InsufficientStorage("full")] * 6)
        await self.refused(InsufficientStorage, self.put_at(NODE, "/f", CONTENT, coding=CODED))
        assert await self.stored_blobs() == 0

    async def test_lost_shards_are_made_anew_before_the_answer(self) -> None:
        """At least k and half of m are durable then."""
        self.disks[SECOND].steps.fail("commit", PeerUnavailable("gone"), PeerUnavailable("gone"))
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        assert len(await self.shards_of("/f")) == 6
        assert await self.read_at(THIRD, "/f") == CONTENT

    async def test_too_few_are_durable(self) -> None:
        """503, and all shards go again."""
        self.disks[SECOND].steps.fail("commit", *[PeerUnavailable("gone")] * 2)
        for disk in self.disks.values():
            disk.steps.fail("stage", None, None, *[PeerUnavailable("gone")] * 6)
        await self.refused(InsufficientShards, self.put_at(NODE, "/f", CONTENT, coding=CODED))
        assert await self.stored_blobs() == 0

    async def test_a_body_that_breaks_off(self) -> None:
        """Nothing is stored."""
        feed = Feed()
        writing = await self.begun(feed)
        feed.give(ValueError("cut"))
        with pytest.raises(ValueError, match="cut"):
            await writing
        assert await self.stored_blobs() == 0
        assert all(not disk.stages for disk in self.disks.values())


class TestWhatIsCoded(CodedCase):
    erasure = {"automatic": True, "min_file_size": 100}

    async def test_automatic_coding(self) -> None:
        """From the least size on; a client can do without, or ask for it however small."""
        self.filesystem = self.make_filesystem(settings=self.settings(NODE, inline_max_size=50))
        for path, size, options, kind in (
            ("/a", 100, {}, ErasurePlacement),
            ("/b", 99, {}, LocalPlacement),
            ("/c", 10, {}, InlinePlacement),
            ("/d", 100, {"coding": Coding(wanted=False)}, LocalPlacement),
            ("/e", 1, {"coding": CODED}, ErasurePlacement),
            ("/f", 0, {"coding": CODED}, ErasurePlacement),
            ("/g", 100, {"backend": "s3"}, type(await self._s3())),
        ):
            inode = await self.put_at(NODE, path, bytes(size), declared_size=size, **options)
            assert inode.blob is not None
            assert isinstance(inode.blob.placement, kind), path
        unknown = await self.put_at(NODE, "/h", bytes(60))
        assert unknown.blob is not None
        assert isinstance(unknown.blob.placement, ErasurePlacement)

    async def _s3(self) -> Any:
        return (await self.put_at(NODE, "/s3", b"", backend="s3")).blob.placement  # type: ignore[union-attr]

    async def test_a_server_that_does_not_code(self) -> None:
        """Refuses to, and goes on reading and replacing what is coded."""
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        node = self.make_node(NODE, settings=self.settings(NODE, erasure=ErasureSettings()))
        await self.refused(BadRequest, node.session(ALICE).write("/g", *upload(CONTENT, coding=CODED)))
        assert await read_all(await node.session(ALICE).open("/f")) == CONTENT
        written = await node.session(ALICE).write("/f", *upload(CONTENT[1:]))
        assert written.inode.blob.placement == ErasurePlacement(4, 2, CHUNK)


class TestOpenShards(CodedCase):
    async def test_one_shard(self) -> None:
        """From the node that has it."""
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        for shard in await self.shards_of("/f"):
            reader: IBlobReader = await self.filesystem.open_shard(await self.store.get("/f"), shard)
            data = await reader.read(0, reader.size)
            reader.close()
            assert hashlib.sha256(data).digest() == shard.sha256

    async def test_a_missing_shard(self) -> None:
        """Can't be had until it is repaired."""
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        shard = (await self.shards_of("/f"))[0]
        await self.disk_of(shard).delete(shard.id)
        await self.refused(PeerUnavailable, self.filesystem.open_shard(await self.store.get("/f"), shard))


class TestInS3(CodedCase):
    erasure = {"shard_backend": "s3"}

    async def test_all_shards_are_in_the_bucket(self) -> None:
        """They say nothing of nodes, and every node reads them."""
        inode = await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        assert inode.blob is not None
        assert {shard.placement for shard in inode.blob.shards} == {S3Placement()}
        assert erasure_tolerance(inode) is None
        assert await self.read_at(SECOND, "/f") == CONTENT
        await self.refused(BadRequest, self.put_at(NODE, "/g", CONTENT, coding=Coding(instances=(SECOND,))))

    async def test_two_uploads_at_a_time(self) -> None:
        """A third one waits for its turn, and not for ever."""
        feeds = [Feed() for _ in range(4)]
        writing = [
            Deferred.fromCoroutine(
                self.filesystem.session(ALICE).write(f"/{number}", *upload(aiter(feed), coding=CODED))  # type: ignore[arg-type]
            )
            for number, feed in enumerate(feeds)
        ]
        while [feed.asked for feed in feeds] != [1, 1, 0, 0]:
            await turn()
        for piece in (CONTENT, None):
            feeds[0].give(piece)
        await writing[0]
        while not feeds[2].asked:
            await turn()
        await self.advance(11)
        await self.refused(ServerBusy, writing[3])
        for number in (1, 2):
            for piece in (CONTENT, None):
                feeds[number].give(piece)
            await writing[number]
        assert await self.read_at(SECOND, "/2") == CONTENT


def turn() -> Deferred[None]:
    """Fires when the reactor has had its turn."""
    return deferLater(reactor, 0.01, lambda: None)  # type: ignore[arg-type]
