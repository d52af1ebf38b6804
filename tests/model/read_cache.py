"""
The steps that download content through the nodes' read caches, and that damage and delete those caches.

The other properties check that reads return the right content, and that all damage is found. These add:

1. A fault of a cache neither fails a read nor gets a copy marked as damaged.
2. A lost object is reported although it is cached, and no cache clears its mark.
3. The files of a cache never exceed its size. :mod:`tests.model.caches` checks this after each write.
4. Unreferenced blobs leave the caches, and with encryption so does all plaintext.
"""

import shutil
from contextlib import closing

from twisted.internet.defer import Deferred

from callfs.backends.interfaces import prepare_read
from callfs.errors import CallFSError
from callfs.jobs.read_cache import INTERVAL_SECONDS
from callfs.jobs.redundancy.scrubber import RECHECK_SECONDS
from callfs.jobs.redundancy.status import read_status
from callfs.metadata.storage.stored import damaged_ids
from callfs.storage.context import ENCRYPTION_CACHE_SECONDS
from tests.model.caches import MAX_CAPACITY_BYTES
from tests.model.clients import MAX_DELAY_SECONDS
from tests.model.oracle import UNREADABLE, holder_of, intact_data, key_of, pieces_of
from tests.model.properties import describe
from tests.support.engine import ADMIN, outcome

_SIZES = (1000, 20_001, 40_000, 40_000, 300_000)
_READ_BYTES = 50_000
_REMOVAL_SECONDS = 2 * INTERVAL_SECONDS + 1
"""The keeper spares a blob that was read since its last run."""
_STALL_SECONDS = 12
_SAMPLE_BYTES = 32


def _flipped(data, random):
    at = random.randrange(len(data))
    return data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]


def _truncated(data, random):
    return data[: random.randrange(len(data))]


def _zeroed(data, random):
    """Zero a whole file, or its end as a crash can."""
    return data[: random.choice((0, random.randrange(len(data))))].ljust(len(data), b"\0")


def _in_bucket(inode):
    return [piece for piece in pieces_of(inode.blob) if not holder_of(piece)]


class CacheFaults:
    """The faults of one node's cache. Each returns whether it has found something to damage."""

    def __init__(self, cluster):
        self._cluster, self._random = cluster, cluster.random
        self.on_files = (self.flip, self.truncate, self.zero, self.swap, self.delete_files, self.delete_directory)

    def inject(self, node, fault=None):
        fault = fault or self._random.choice((*self.on_files, self.flip, self.stall))
        if fault(node):
            self._cluster.log(f"cache of {node.id}: {fault.__name__}")
            self._cluster.cache_counts[fault.__name__] += 1

    def _victims(self, node):
        paths = [each for each in node.cache.files() if each.stat().st_size]
        return self._random.sample(paths, self._random.randint((len(paths) + 1) // 2, len(paths)))

    def _change(self, node, change):
        for path in (victims := self._victims(node)):
            path.write_bytes(change(path.read_bytes(), self._random))
        return bool(victims)

    def flip(self, node):
        return self._change(node, _flipped)

    def truncate(self, node):
        return self._change(node, _truncated)

    def zero(self, node):
        return self._change(node, _zeroed)

    def swap(self, node):
        """Give each file the content of another. All blocks stay intact, but are in the wrong place."""
        if len(paths := node.cache.files()) < 2:
            return False
        paths = self._random.sample(paths, self._random.randint(2, len(paths)))
        for path, data in zip([*paths[1:], paths[0]], [each.read_bytes() for each in paths], strict=True):
            path.write_bytes(data)
            node.cache.swapped.add(path.name)
        return True

    def delete_files(self, node):
        for path in (victims := self._victims(node)):
            path.unlink()
        return bool(victims)

    def delete_directory(self, node):
        had_files = bool(node.cache.files())
        shutil.rmtree(node.cache.path, ignore_errors=True)
        return had_files

    def stall(self, node):
        if node.is_up:
            node.server.cache.stall(_STALL_SECONDS)
        return node.is_up


class CacheSteps:
    """The steps and checks of a cluster whose nodes have caches."""

    def __init__(self, cluster, properties, faults, clients, encryption):
        self._cluster, self._properties, self._faults, self._clients = cluster, properties, faults, clients
        self._encryption, self._random = encryption, cluster.random
        self._cache_faults = CacheFaults(cluster)
        properties.check_marks = self._check_marks

    def _node(self):
        return self._random.choice(self._cluster.up_nodes())

    async def _heal_all(self):
        self._faults.disarm_failpoints()
        for node in self._cluster.nodes.values():
            await self._faults.heal(node)
        await self._clients.finish_tasks()

    async def _bucket_files(self):
        """Return the files with an object. A range of a damaged copy without a sidecar is not verified."""
        disks = self._properties.disks()
        return [
            inode
            for inode in await self._properties.stored_files()
            if _in_bucket(inode)
            and all(intact_data(piece, disks) is not None for piece in filter(holder_of, pieces_of(inode.blob)))
        ]

    async def _new_file(self, path, size):
        """Store a file in the bucket of a healthy cluster. A fault may interrupt the write."""
        before = self._clients.contents.get(path)
        while self._clients.contents.get(path) == before:
            await self._heal_all()
            await self._clients.write(path, size, backend="s3")
        await self._heal_all()
        return await self._cluster.store.get(path)

    # Downloads

    async def download(self):
        """Download some files twice through one node, whose cache may fail before, between or during that."""
        random = self._random
        if len(await self._bucket_files()) < 3:
            await self._clients.write(size=random.choice(_SIZES), backend="s3")
        node, candidates = self._node(), await self._bucket_files()
        inodes = random.sample(candidates, min(2, len(candidates)))
        for _ in range(2):
            await self._download(node, inodes, has_fault=random.random() < 0.5)
            await self._cluster.scheduler.wait(random.choice((0, 0.2, 0.2)))  # the blocks get written

    async def damage_cache(self):
        """Damage the cache of any node, even one that is down."""
        nodes = [node for node in self._cluster.nodes.values() if node.cache.files()]
        if nodes:
            self._cache_faults.inject(self._random.choice(nodes))

    async def _download(self, node, inodes, has_fault=False, is_whole=False):
        """Read each file with several concurrent clients, which must succeed as they would without a cache."""
        cluster, random = self._cluster, self._random
        outages, began, reads = cluster.outages, cluster.clock.seconds(), []
        for inode in inodes if node.is_up else ():
            current = await cluster.store.get(inode.path)
            is_readable = self._properties.tolerance(current, cluster.up_nodes()) != UNREADABLE
            for number in range(random.randint(1 + is_whole, 3)):
                start, end, announced_end = (0, inode.size, inode.size)
                if inode.size and not (is_whole and number < 2) and random.random() < 0.6:
                    start = random.randrange(inode.size)
                    end = random.randint(start + 1, inode.size)
                    announced_end = random.choice((end, inode.size))  # a player leaves early
                cluster.log(f"download {start}-{end} of {inode.path} through {node.id}")
                task = Deferred.fromCoroutine(outcome(_read(node, inode.path, start, end, announced_end)))
                reads.append((current, is_readable, self._clients.contents[inode.path][start:end], task))
        if has_fault:
            await cluster.scheduler.run_steps(random.randrange(random.choice((1, 30, 120))))
            self._cache_faults.inject(node)
        for inode, is_readable, expected, task in reads:
            result = await cluster.finish(task)
            if not isinstance(result, Exception):
                assert bool(result == expected), f"a download of {describe(inode)} returned wrong bytes"
            elif not isinstance(result, CallFSError):
                raise result
            if is_readable and cluster.outages == outages and not cluster.is_bucket_down:
                assert not isinstance(result, Exception), f"{describe(inode)} is readable, but {result!r}"
                is_prompt = cluster.clock.seconds() - began <= MAX_DELAY_SECONDS
                assert is_prompt, f"the download of {describe(inode)} was stalled"

    async def _fill(self, node, inodes):
        await self._download(node, inodes, is_whole=True)
        await self._cluster.scheduler.wait(0.2)

    async def _check_marks(self, command):
        """Check that a fault has changed each object that is about to be marked as damaged."""
        inode = await self._cluster.store.get_by_id(command.inode_id)
        for piece in () if inode is None else _in_bucket(inode):
            if piece.id in command.damaged and piece.id not in self._properties.tampered:
                is_intact = intact_data(piece, self._properties.disks()) is not None
                assert not is_intact, f"the intact object {piece.id} of {describe(inode)} is marked as damaged"

    # Lost objects

    async def lose_cached_object(self):
        """Delete an object that all nodes have cached, put back a damaged one, and then the right one."""
        cluster, bucket = self._cluster, self._cluster.bucket
        inode = await self._new_file("/cached/lost", self._random.choice(_SIZES[:3]))
        await cluster.scheduler.wait(20)  # the restarted nodes agree on which of them checks the bucket
        for node in cluster.up_nodes():
            await self._clients.read(inode.path, node)
        await cluster.scheduler.wait(0.2)
        piece = _in_bucket(await cluster.store.get(inode.path))[0]
        data = bucket.contents()[piece.id]
        cluster.log(f"delete the cached {piece.id} of {inode.path} on S3")
        cluster.cache_counts["lost objects"] += any(
            piece.id in node.cache.blob_ids() for node in cluster.up_nodes()
        )
        self._properties.note_damage([piece.id])
        bucket.overwrite(piece.id, None)
        await self._scrub()
        if await self._counts_as_intact(piece):
            assert await self._lacks_other_objects(piece), f"the loss of {piece.id} was not noticed"
            assert (await read_status(cluster.inspector())).has_findings, "the status ignores the lost objects"
        elif await cluster.store.get_by_blob(piece.id) is not None:
            cluster.log(f"put back a damaged {piece.id}")
            bucket.overwrite(piece.id, _flipped(data, self._random))
            await cluster.scheduler.wait(RECHECK_SECONDS + 1)
            assert not await self._counts_as_intact(piece), f"the damaged object {piece.id} counts as intact"
        if await cluster.store.get_by_blob(piece.id) is not None:
            bucket.overwrite(piece.id, data)
        await self._scrub()

    async def _scrub(self):
        for node in self._cluster.up_nodes():
            node.server.scrubber.scrub_now()
        await self._cluster.scheduler.wait(1)

    async def _counts_as_intact(self, piece):
        inode = await self._cluster.store.get_by_blob(piece.id)
        return inode is not None and piece in _in_bucket(inode) and piece.id not in damaged_ids(inode)

    async def _lacks_other_objects(self, lost):
        """Return whether the inventory may take the bucket for a wrong one, and raise an alarm instead."""
        disks, files = self._properties.disks(), await self._properties.stored_files()
        return any(each != lost and intact_data(each, disks) is None for file in files for each in _in_bucket(file))

    # Removal

    async def check_removal(self):
        """Check that the caches of the running nodes drop the blobs that they must not keep."""
        if unwanted := await self._unwanted():
            await self._cluster.scheduler.wait(_REMOVAL_SECONDS)
            left = unwanted & await self._unwanted()
            assert not left, f"unreferenced or plaintext blobs stay in the caches: {sorted(left)}"
        if self._encryption.is_active:
            samples = [data[:_SAMPLE_BYTES] for data in self._clients.contents.values() if data]
            for path in (path for node in self._cluster.up_nodes() for path in node.cache.own_files()):
                assert not any(map(path.read_bytes().__contains__, samples)), f"{path.name} has plaintext"

    async def _unwanted(self):
        """Return the node and the ID of each cached blob that is unreferenced, or plaintext despite encryption."""
        wanted = {piece.id for inode in await self._properties.stored_files() for piece in _in_bucket(inode)}
        if self._encryption.is_active:
            wanted = set(filter(key_of, wanted))
        return {(node.id, each) for node in self._cluster.up_nodes() for each in node.cache.blob_ids() - wanted}

    # The end of a history

    async def run_all(self, has_keys):
        """Take each step once in a healthy cluster, so that no seed passes without having used the caches."""
        cluster, counts = self._cluster, self._cluster.cache_counts
        large = [await self._new_file(f"/cached/large{each}", MAX_CAPACITY_BYTES * 3 // 5) for each in range(2)]
        small = [await self._new_file(f"/cached/small{each}", 40_000) for each in range(2)]
        node = self._node()
        await cluster.scheduler.wait(45)  # the cache resumes after a stall
        await self._fill(node, large)
        for fault in self._cache_faults.on_files:
            await self._fill(node, small)
            self._cache_faults.inject(node, fault)
            await self._fill(node, small)
        await self._check_restart(node, small)
        await self.lose_cached_object()
        if has_keys:
            await self._enable_encryption()
        cluster.log(f"caches: {dict(sorted(counts.items()))}")
        expected = ("hits", "misses", "evictions", "shared fetches", "errors", "lost objects")
        missing = [
            each for each in (*expected, *(f.__name__ for f in self._cache_faults.on_files)) if not counts[each]
        ]
        assert not missing, f"the history has no {missing}"

    async def _check_restart(self, node, inodes):
        await self._fill(node, inodes)
        self._cluster.log(f"restart {node.id}")
        node.server.crash()
        await self._cluster.start(node)
        misses = self._cluster.cache_counts["misses"]
        await self._fill(node, inodes)
        assert self._cluster.cache_counts["misses"] == misses, f"the cache of {node.id} did not survive its restart"

    async def _enable_encryption(self):
        """Enable encryption while plaintext is cached, and download that again."""
        while self._encryption.is_active:
            await self._encryption.change_key()
        await self._cluster.scheduler.wait(2)
        inode, node = await self._new_file("/cached/plain", 20_001), self._node()
        await self._fill(node, [inode])
        await self._encryption.change_key()
        await self._cluster.scheduler.wait(ENCRYPTION_CACHE_SECONDS)  # as the command does
        encrypted = await self._new_file("/cached/encrypted", 20_001)
        await self._fill(node, [encrypted])
        await self.check_removal()
        await self._fill(node, [inode])
        assert _in_bucket(inode)[0].id not in node.cache.blob_ids(), "plaintext is cached despite encryption"


async def _read(node, path, start, end, announced_end):
    with closing((await node.server.filesystem.session(ADMIN).open(path)).reader) as reader:
        if start < end:
            await prepare_read(reader, start, announced_end - start)
        return b"".join(
            [await reader.read(at, min(_READ_BYTES, end - at)) for at in range(start, end, _READ_BYTES)]
        )
