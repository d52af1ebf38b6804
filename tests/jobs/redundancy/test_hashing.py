"""The scrubber gives the files that have a CRC digest their SHA-256."""

import hashlib
from dataclasses import replace
from unittest import mock

from callfs.backends.sidecars import CHUNK_BYTES
from callfs.fs.write.publisher import Publisher
from callfs.fs.write.spec import Coding, WriteSpec
from callfs.jobs.redundancy import hashing
from callfs.jobs.redundancy.hashing import hash_files
from callfs.metadata.commands import SetDirectory
from callfs.metadata.file_digests import UNHASHED, known_sha256
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.system_attributes import SHA256
from callfs.runtime.periodic_job import PeriodicJob
from callfs.storage.content.healing import find_successor
from callfs.storage.settings import ErasureSettings
from tests.backends.support import make_local, new_folder
from tests.contract.backends import content
from tests.support.commands import ADMIN
from tests.support.damage import blob_path, flip
from tests.support.engine import ALICE, NODE, as_write, chunks, started
from tests.support.nodes import FAST_SCRUB, NODES, SECOND, NodesCase

DATA = content(5 * CHUNK_BYTES + 1)
OTHER = DATA[::-1]


def sha256(data):
    return hashlib.sha256(data).digest()


class TestHashing(NodesCase):
    async def setUp(self):
        self.roots = []
        self.options = {"erasure": ErasureSettings(enabled=True)}
        await super().setUp()
        self.session = self.filesystem.session(ALICE)

    async def make_backend(self):
        self.roots.append(new_folder(self))
        return make_local(self, self.roots[-1])

    async def write(self, path, data=DATA, **options):
        with mock.patch.object(Publisher, "needs_sha256", False):
            file = (await self.session.write(path, *as_write(chunks(data), len(data), **options))).inode
        assert known_sha256(file) is None
        return file

    async def hash(self, node=NODE, meanwhile=None):
        """Run the job, and return how many bytes it has read."""
        sizes = []

        async def pace(size):
            sizes.append(size)
            if meanwhile is not None and len(sizes) == 1:
                await meanwhile()

        await hash_files(self.context_of(node), pace)
        return sum(sizes)

    async def keep_history(self):
        await self.store.apply(
            SetDirectory(
                at=self.now(), principal=ADMIN, path="/", history=HistoryPolicy(keep=3600, overwrites=True)
            )
        )

    async def sha256_of(self, file):
        return known_sha256(await self.store.get_by_blob(file.blob.id))

    async def test_nothing_else_changes(self):
        file = await self.write("/f")
        feed = await self.store.records("change/", "change0")
        assert await self.hash() == len(DATA)
        hashed = await self.store.get("/f")
        assert known_sha256(hashed) == sha256(DATA)
        assert (hashed.blob, hashed.etag, hashed.mtime, hashed.ctime) == (
            file.blob,
            file.etag,
            file.mtime,
            file.ctime,
        )
        assert await self.store.records("change/", "change0") == feed
        assert (await UNHASHED.read_page(self.store), await self.hash()) == ([], 0)

    async def test_replicas_and_shards(self):
        coded = await self.write("/coded", OTHER, coding=Coding(data_shards=2, parity_shards=1))
        await self.set_policy(survive=1)
        replicated = await self.write("/f")
        assert [await self.hash(node) for node in reversed(NODES)] == [0, 0, 2 * len(DATA)]
        assert await self.sha256_of(replicated) == sha256(DATA)
        assert known_sha256(await self.store.get(coded.path)) == sha256(OTHER)

    async def test_a_node_with_a_copy_stands_in_for_the_writer(self):
        await self.set_policy(survive=1)
        file = await self.write("/f")
        await self.heartbeat(NODE, late_seconds=3600)
        self.network.down.add(NODE)
        holder = file.blob.replicas[0].placement.instance_id
        (other,) = set(NODES) - {NODE, holder}
        assert (await self.hash(other), await self.hash(holder)) == (0, len(DATA))
        assert await self.sha256_of(file) == sha256(DATA)

    async def test_an_overwrite_meanwhile(self):
        await self.keep_history()
        old = await self.write("/f")
        assert await self.hash(meanwhile=lambda: self.write("/f", OTHER)) == 2 * len(DATA)
        assert await self.sha256_of(old) == sha256(DATA)
        assert known_sha256(await self.store.get("/f")) == sha256(OTHER)

    async def test_a_relocation_meanwhile(self):
        await self.write("/f")
        await self.hash(meanwhile=lambda: self.move_at(NODE, "/f", "/f", instance=SECOND))
        assert await self.places_of("/f") == [self.on(SECOND)]
        assert known_sha256(await self.store.get("/f")) == sha256(DATA)

    async def test_replaced_content_is_given_up(self):
        self.patch(hashing, "_LOOKUP_BYTES", 1)
        await self.write("/f")
        assert await self.hash(meanwhile=lambda: self.put("/f", b"new")) < len(DATA)
        assert SHA256 not in ((await self.store.get("/f")).headers or {})
        assert await UNHASHED.read_page(self.store) == []

    async def test_a_damaged_file_costs_one_item(self):
        files = [await self.write(path) for path in ("/a", "/b", "/c")]
        first = min(files, key=lambda each: each.id)
        flip(blob_path(self.roots[0], first.blob.id), len(DATA) - 1)
        await self.hash()
        assert [await self.sha256_of(each) for each in files] == [
            None if each is first else sha256(DATA) for each in files
        ]
        await self.idle()
        assert await self.hash() == 0  # it is known to be lost

    async def test_a_copy_has_a_sha256_of_its_own(self):
        await self.write("/f")
        for path in ("/before", "/after"):
            copy = (await self.session.copy_file("/f", path, WriteSpec())).inode
            assert (copy.blob.sha256, (copy.headers or {}).get(SHA256)) == (sha256(DATA), None)
            await self.hash()

    async def test_a_new_upload_can_heal_an_old_version(self):
        await self.keep_history()
        old = await self.write("/f")
        await self.write("/f")
        assert await find_successor(self.context_of(), await self.store.get_by_blob(old.blob.id)) is None
        await self.hash()
        assert (await find_successor(self.context_of(), await self.store.get_by_blob(old.blob.id))).path == "/f"

    async def test_the_rate_is_shared_with_a_pass(self):
        await self.write("/f")
        self.patch(PeriodicJob, "should_stop", lambda _: False)
        scrubber = self.make_scrubber(settings=replace(FAST_SCRUB, rate_bytes=len(DATA) // 10))
        began, jobs = self.clock.seconds(), [started(scrubber.verify_disk()), started(scrubber.hash_files())]
        while not all(job.called for job in jobs):
            await self.advance(0.25)
        for job in jobs:
            await job
        assert self.clock.seconds() - began >= 20
