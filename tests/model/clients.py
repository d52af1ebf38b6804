"""
The requests of a history, and the ledger of acknowledged content.

One request at a time changes the namespace, concurrently with the background jobs, drains, backups and readers.
"""

import os
import shutil
import time
from contextlib import suppress
from functools import partial
from itertools import accumulate
from pathlib import Path
from random import Random

import msgspec
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from callfs.errors import CallFSError
from callfs.fs.types import MoveRequest
from callfs.fs.uploads.plan import UploadPlan
from callfs.fs.write.spec import Coding, WriteSpec
from callfs.jobs.redundancy import lost_files
from callfs.jobs.redundancy.drain import drain_batch, forget_instance, mark_draining
from callfs.metadata.buckets.multipart import AbortUpload
from callfs.metadata.commands import SetDirectory
from callfs.metadata.history.items import UPLOADS
from callfs.metadata.storage.policy import StoragePolicy
from callfs.model import Preconditions
from callfs.offline.backup.cluster import ClusterBackup
from callfs.offline.backup.rotation import prune_backups
from callfs.offline.backup.search import BackupSearch
from callfs.offline.generation import CLUSTER, MANIFEST, Periods, generations, name_for, read_manifest
from callfs.storage.cluster_state import CACHE_SECONDS, HEARTBEAT_SECONDS
from callfs.tokens import TokenLimits
from tests.model.cluster import PROFILES, THRESHOLD, Process
from tests.model.oracle import UNREADABLE, has_digest, holder_of, is_coded, pieces_of
from tests.model.properties import describe, digests_of, goal_of
from tests.model.scheduler import State
from tests.support import unguarded
from tests.support.engine import ADMIN, MAX_SIZE, as_write, chunks, outcome, read_all
from tests.support.routes import MemoryBody

DIRECTORIES = ("/a", "/a/m", "/a/z", "/b", "/b/m", "/z")
VERIFY_EVERY = 3
DAY = 86_400 * 1_000_000
MAX_DELAY_SECONDS = 8
"""The time for which frozen nodes may delay a request that does not need them. It is less than any timeout."""
SIZES = (0, 40, 1000, 1000, THRESHOLD - 1, THRESHOLD, 20_001, 20_001, 40_000, 300_000)


def _start(work):
    return Deferred.fromCoroutine(outcome(work))


def _invert(blob):
    data = blob.read_bytes()
    blob.write_bytes(data[:-1] + bytes([data[-1] ^ 255]))


def _truncate(blob):
    blob.write_bytes(blob.read_bytes()[:-1])


class Clients:
    """
    The users and the administrator.

    :ivar contents: the content of each file.
    :ivar draining: the IDs of the nodes that may be marked as draining.
    """

    def __init__(self, cluster, properties, faults, directory):
        self.contents, self.draining = {}, set()
        self._cluster, self._properties, self._faults = cluster, properties, faults
        self._random, self._directory = cluster.random, directory
        self._tasks, self._backups = [], {}

    def _node(self):
        return self._random.choice(self._cluster.up_nodes())

    def _path(self):
        if self.contents and self._random.random() < 0.45:
            return self._random.choice(sorted(self.contents))
        return f"{self._random.choice(DIRECTORIES)}/f{self._random.randrange(3)}"

    def _data(self, size=None):
        return self._random.randbytes(size or self._random.choice(SIZES))

    async def _result(self, task):
        """Return the result of a request, or its error if that is one that a client can be given."""
        result = await self._cluster.finish(task)
        if isinstance(result, Exception):
            self._cluster.log(f"  failed: {result!r}")
            if not isinstance(result, CallFSError):
                raise result
        return result

    async def run(self, work):
        """Run a request that must succeed, and return its result."""
        result = await self._result(_start(work))
        assert not isinstance(result, Exception)
        return result

    def in_background(self, node, work):
        self._tasks.append((node.server, _start(work)))

    async def finish_tasks(self):
        """Wait for the background requests, except those of frozen nodes."""
        for process, task in list(self._tasks):
            if process.state is not State.FROZEN:
                self._tasks.remove((process, task))
                await self._result(task)

    async def _change(self, node, work, changes):
        """
        Run a request, possibly with a fault in the middle, and return whether it succeeded.

        :param changes: the new content of each affected path, or ``None`` if the path ceases to exist.
        """
        random, faults = self._random, self._faults
        outages = (faults.kill, faults.freeze, faults.freeze, faults.fill, faults.lose_store_response)
        disturbance = random.choice((*outages, faults.arm_failpoints, self._change_root_policy, *[None] * 14))
        task = _start(work)
        if disturbance:
            await self._cluster.scheduler.run_steps(
                random.randrange(random.choice((10, 30, 90))), lambda: task.called
            )
            await disturbance(node)
        has_failed = isinstance(await self._result(task), Exception)
        after = {path: data for path, data in (self.contents | changes).items() if data is not None}
        actual = await self._properties.digests()
        if not has_failed or actual != digests_of(self.contents):
            assert actual == digests_of(after), "the files differ from the acknowledged requests"
            self.contents = after
        return not has_failed

    async def _change_root_policy(self, _node):
        await self.set_policy("/")

    async def _is_unpinned(self, path):
        old = await self._cluster.store.get(path)
        return old is None or ":stored" not in (old.headers or {}) or not goal_of(old)["is_pinned"]

    async def _required(self, path):
        return self._properties.required(await self._properties.policy_at(path))

    def _may_be_refused(self, node, required, new_outages, was_impaired, unknown=()):
        """
        Return whether the faults excuse the failure of a write that is not pinned.

        :param required: the tolerance that the policy required at its start and at its end.
        :param unknown: the IDs of running nodes that do not count.
        """
        cluster, excluded = self._cluster, {*self.draining, *unknown}
        zones = {each.zone for each in cluster.up_nodes() if not each.disk.is_full and each.id not in excluded}
        if not node.is_up or node.disk.is_full or cluster.is_bucket_down or len(zones) <= max(required):
            return True
        # A write that began with redundancy survives the loss of one node.
        return new_outages > (min(required) > 0 and not was_impaired and cluster.is_impaired())

    async def _put(self, node, path, data, way="streamed", **options):
        self._cluster.log(f"write {len(data)} bytes to {path} through {node.id}, {way}, {options}")
        filesystem = node.server.filesystem
        if way in ("resumable", "deferred"):
            is_shared = self._cluster.bucket is not None and len(data) % 2
            uploads = filesystem.shared_uploads if is_shared else filesystem.uploads
            work = self._upload(uploads, path, data, way == "deferred", options)
        else:
            parts = [data[start : start + 9000] for start in range(0, min(len(data), 27_000), 9000)] + [
                data[27_000:]
            ]
            body = data if way == "in memory" else chunks(*filter(None, parts))
            size = None if way == "without a length" else len(data)
            upload = as_write(
                body, max_size=MAX_SIZE, declared_size=size, may_collect=len(data) % 2 == 1, **options
            )
            session = filesystem.session(ADMIN)
            work = (session.save if way == "WebDAV" else session.write)(path, *upload)
        cluster, properties = self._cluster, self._properties
        properties.client_chooses_form = bool({"coding", "backend"} & options.keys())
        is_plain = not properties.client_chooses_form and await self._is_unpinned(path)
        outages, was_impaired, began = cluster.outages, cluster.is_impaired(), cluster.clock.seconds()
        required = [await self._required(path)]
        succeeded = await self._change(node, work, {path: data})
        await self._expire_shared_uploads()
        required.append(await self._required(path))
        properties.client_chooses_form = False
        may_be_refused = partial(self._may_be_refused, node, required, cluster.outages - outages, was_impaired)
        if is_plain and not may_be_refused():
            assert succeeded, f"the write of {path} failed although enough nodes are available"
            # Heartbeats are cached. A write that knows of no spare node yet waits for a frozen one first.
            restarted = [each.id for each in cluster.up_nodes() if began - each.started_at < CACHE_SECONDS]
            is_prompt = cluster.clock.seconds() - began <= MAX_DELAY_SECONDS
            assert is_prompt or may_be_refused(restarted), f"the write of {path} was stalled"
        return succeeded

    async def _expire_shared_uploads(self):
        """Remove what a failed upload has left, because the oracle knows only the live files."""
        store = self._cluster.store
        for record in await UPLOADS.read_page(store):
            upload_id = record.value.path.rpartition("/")[2]
            await store.apply(AbortUpload(at=self._cluster.now(), principal=None, path="", upload_id=upload_id))

    async def _upload(self, uploads, path, data, is_deferred, options):
        length, content_id = MAX_SIZE if is_deferred else len(data), self._random.randbytes(16).hex()
        plan = UploadPlan(
            user=ADMIN.user, length=length, deferred=is_deferred, path=path, content_id=content_id, **options
        )
        token = TokenLimits(path=path, ops=("create", "replace"), expires_at=0, max_size=length, sub="eve")
        sender = replace(ADMIN, token=token) if len(data) % 3 == 0 else ADMIN
        upload, middle = await uploads.create(sender, plan), len(data) // 2
        if length:
            await uploads.receive(sender, upload.id, 0, MemoryBody(data[:middle]))
            await uploads.receive(sender, upload.id, middle, MemoryBody(data[middle:]), length=len(data))

    async def write(self, path=None, size=None, **options):
        way = self._random.choice(("in memory", "streamed", "without a length", "resumable", "deferred"))
        await self._put(self._node(), path or self._path(), self._data(size), way, **options)

    async def write_pinned(self):
        random, (data_shards, parity_shards) = self._random, self._random.choice(PROFILES)
        choices = [
            {"coding": Coding(data_shards=data_shards, parity_shards=parity_shards)},
            {"coding": Coding(instances=tuple(random.sample(sorted(self._cluster.nodes), 2)))},
            {"coding": Coding(wanted=False)},
            *({"backend": name} for name in self._cluster.backends_of(self._node())),
        ]
        await self.write(**random.choice(choices))

    async def write_shards_after_crash(self):
        """Write a coded file before any node has noticed that another is down."""
        node, policy = self._node(), {"survive": 1, "shards": "4+2", "shards_from": THRESHOLD}
        await self.change_policy("/", policy, ("min_survive",))
        await self._faults.kill(node)
        await self._put(node, self._path(), self._random.randbytes(THRESHOLD))

    async def lock_and_put(self):
        """Write as WebDAV clients do, whose LOCK creates an empty file."""
        node, path = self._node(), self._path()
        if (path not in self.contents and not await self._put(node, path, b"", "in memory")) or not node.is_up:
            return
        locked = await self._cluster.finish(_start(node.server.filesystem.session(ADMIN).lock(path, 3600)))
        token = locked.lock.token
        await self._put(node, path, self._data(), "WebDAV", preconditions=Preconditions(lock_tokens=(token,)))
        self._faults.disarm_failpoints()
        assert await self._result(_start(self._node().server.filesystem.session(ADMIN).unlock(path, token))) is None

    async def save(self):
        """Save as editors do, by moving a temporary file over the original."""
        node, path, data = self._node(), self._path(), self._data()
        temporary = f"{self._random.choice(DIRECTORIES)}/new.tmp"
        if path in self.contents and path != temporary and await self._put(node, temporary, data, "WebDAV"):
            node = self._node()
            self._cluster.log(f"move {temporary} over {path}")
            request = MoveRequest(source=temporary, destination=path, overwrite=True, is_save=True)
            work = node.server.filesystem.session(ADMIN).move(request)
            await self._change(node, work, {temporary: None, path: data})

    async def copy(self):
        node, source, path = self._node(), self._path(), self._path()
        if source in self.contents and source != path:
            self._cluster.log(f"copy {source} to {path} through {node.id}")
            work = node.server.filesystem.session(ADMIN).copy_file(source, path, WriteSpec())
            await self._change(node, work, {path: self.contents[source]})

    def _below(self, path):
        return [each for each in self.contents if f"{each}/".startswith(f"{path}/")]

    async def _move(self, source, destination, **options):
        if not self._below(source) or f"{destination}/".startswith(f"{source}/"):
            return
        self._cluster.log(f"move {source} to {destination}")
        moved = {destination + path.removeprefix(source): self.contents[path] for path in self._below(source)}
        changes = dict.fromkeys(self._below(source) + self._below(destination)) | moved
        request = MoveRequest(
            source=source,
            destination=destination,
            overwrite=True,
            overwrite_tree=True,
            create_parents=True,
            **options,
        )
        node = self._node()
        await self._change(node, node.server.filesystem.session(ADMIN).move(request), changes)

    async def move_file(self):
        await self._move(self._path(), self._path())

    async def move_directory(self):
        source, destination = self._random.sample(DIRECTORIES, 2)
        await self._move(source, destination, replace_directory=source < destination)

    async def move_during_walk(self):
        """Change the goal of all files, and move the last one or its directory ahead of those that were updated."""
        cluster, survive = self._cluster, (await self._properties.policy_at("/")).get("survive")
        await self.change_policy("/", {"survive": 2 if survive == 1 else 1}, ("min_survive",))
        if self.contents:
            updates, end = self._properties.goal_updates, cluster.clock.seconds() + 3
            await cluster.scheduler.run_until(
                lambda: self._properties.goal_updates > updates or cluster.clock.seconds() >= end, jump_seconds=1
            )
            directory, _, name = max(self.contents).rpartition("/")
            await self._move(*self._random.choice([(directory, "/0")] * 3 + [(f"{directory}/{name}", "/0/f0")]))

    async def remove(self):
        node, path = self._node(), self._path() if self._random.random() < 0.8 else self._random.choice(DIRECTORIES)
        if self._below(path):
            self._cluster.log(f"remove {path}")
            work = node.server.filesystem.session(ADMIN).remove(path, recursive=True)
            await self._change(node, work, dict.fromkeys(self._below(path)))

    async def pin(self):
        node, path = self._node(), self._random.choice((self._path(), self._path(), *DIRECTORIES[:1]))
        targets = [{"backend": name} for name in ("erasure", *self._cluster.backends_of(node))]
        target = self._random.choice([*targets, {"instance": self._random.choice(sorted(self._cluster.nodes))}])
        if self._below(path):
            self._cluster.log(f"pin {path} to {target} through {node.id}")
            request = MoveRequest(source=path, destination=path, **target)
            await self._change(node, node.server.filesystem.session(ADMIN).move(request), {})

    async def set_policy(self, path=None):
        random, cluster = self._random, self._cluster
        path = path or random.choice(("/", "/", *DIRECTORIES))
        survive = random.choice((0, 1, 1, 1, 2, 2))
        choices = [
            ({"survive": survive, "min_survive": random.choice((survive, random.randint(0, survive)))}, ()),
            ({"survive": survive}, ("min_survive",)),
            ({"shards": "{}+{}".format(*random.choice(PROFILES)), "shards_from": THRESHOLD}, ()),
            ({"shards": random.choice(("none", "4+2", "2+1")), "shards_from": THRESHOLD}, ()),
            ({}, random.choice((("shards", "s3_after"), ("survive", "min_survive")))),
            *([({"s3_after": random.choice((0, 20))}, ())] if cluster.bucket else []),
        ]
        await self.change_policy(path, *random.choice(choices))

    async def change_policy(self, path, fields, unset):
        cluster = self._cluster
        cluster.log(f"set {fields} and unset {unset} on {path}")
        command = SetDirectory(
            at=cluster.now(), principal=ADMIN, path=path, storage=StoragePolicy(**fields), unset=unset
        )
        with suppress(CallFSError):  # the directory may not exist
            await self._properties.apply(command)

    async def read(self, path=None, node=None):
        """Read a file, which must succeed if enough of its pieces are intact and available."""
        path, node, cluster = path or self._path(), node or self._node(), self._cluster
        if path not in self.contents or not node.is_up:
            return
        cluster.log(f"read {path} through {node.id}")
        inode, outages, began = await cluster.store.get(path), cluster.outages, cluster.clock.seconds()
        is_readable = self._properties.tolerance(inode, cluster.up_nodes()) != UNREADABLE
        result = await self._result(_start(self._read(node, path)))
        if not isinstance(result, Exception):
            assert bool(result == self.contents[path]), f"a read of {describe(inode)} returned wrong bytes"
        if is_readable and cluster.outages == outages and not cluster.is_bucket_down:
            assert not isinstance(result, Exception), f"{describe(inode)} is readable, but a read failed"
            assert cluster.clock.seconds() - began <= MAX_DELAY_SECONDS, (
                f"the read of {describe(inode)} was stalled"
            )

    async def _read(self, node, path):
        opened = await node.server.filesystem.session(ADMIN).open(path)
        data = await read_all(opened)
        assert has_digest(data, opened.inode.blob.sha256), f"a read of {path} returned wrong bytes"
        return data

    async def read_in_background(self):
        node = self._node()
        self.in_background(node, self._read(node, self._path()))

    async def drain(self):
        if self.draining:
            return
        node, drained = self._node(), self._random.choice(sorted(self._cluster.nodes))
        force = self._random.random() < 0.2
        self._cluster.log(f"drain {drained} through {node.id}, force {force}")
        self.draining.add(drained)
        self.in_background(node, self._drain(node.server.filesystem, drained, force))

    async def _drain(self, filesystem, drained, force):
        for _ in range(2):
            after = ""
            while after is not None:
                after = (await drain_batch(filesystem.context, drained, None, after, 3, force)).after

    async def end_drain(self):
        """Forget the drained node if that is possible, and otherwise let it receive content again."""
        cluster = self._cluster
        for drained in self.draining:
            filesystem = next(node for node in cluster.up_nodes() if node.id != drained).server.filesystem
            if len(cluster.nodes) > 3:
                cluster.log(f"finish draining {drained}, and forget it")
                await cluster.scheduler.wait(HEARTBEAT_SECONDS + 1)
                assert await self._result(_start(self._drain(filesystem, drained, True))) is None
                for inode in await self._properties.stored_files():
                    is_left = drained in map(holder_of, pieces_of(inode.blob))
                    assert not is_left or self._properties.tolerance(inode) == UNREADABLE, (
                        f"{describe(inode)} stays"
                    )
                cluster.nodes[drained].server.crash()
                if not isinstance(
                    await self._result(_start(forget_instance(filesystem.context, drained, True))), Exception
                ):
                    del cluster.nodes[drained]
                    continue
                await self._faults.heal(cluster.nodes[drained])
            await self._result(_start(mark_draining(filesystem.context, drained, False)))
        self.draining = set()

    async def back_up(self):
        """Make a cluster backup, which pauses after its export while files are replaced."""
        cluster, properties = self._cluster, self._properties
        process, outages = Process(cluster, self._node()), cluster.outages
        was_bucket_up = not cluster.is_bucket_down
        cluster.log(f"back up through {process.node.id}")
        backup = ClusterBackup(unguarded.storage_context(**process.parts), self._directory / "backups")
        backup.verify_every = VERIFY_EVERY
        properties.exported = None
        task = _start(backup.create())
        await cluster.scheduler.run_until(lambda: properties.exported is not None or task.called)
        process.state = State.FROZEN
        readable = [each for each in properties.exported if properties.tolerance(each, cluster.up_nodes()) >= 0]
        for inode in self._random.sample(readable, min(2, len(readable))):
            await self.write(inode.path)
        await cluster.scheduler.wait(45 if any(is_coded(each.blob) for each in readable) else 1)
        process.state = State.RUNNING
        generation = await self._result(task)
        assert not isinstance(generation, Exception)
        if cluster.outages == outages and was_bucket_up:
            assert {each.path for each in readable}.isdisjoint(backup.lost), f"the backup lacks {backup.lost}"
        properties.check_backup(generation, backup.lost, self._directory / f"restored-{cluster.scheduler.steps}")
        saved = [each for each in properties.exported if each.path not in backup.lost]
        self._backups[generation] = {
            each.blob.sha256 for each in saved if all(map(holder_of, pieces_of(each.blob)))
        }
        on_disks = [each for each in properties.exported if all(map(holder_of, pieces_of(each.blob)))]
        self._rotate(generation, {each.blob.sha256 for each in on_disks})
        assert backup.lost or list(self._backups) == [generation], "a complete backup displaces nothing"
        if self._random.random() < 0.5:
            cluster.log("back up another store into the same directory")
            process.parts["metadata"].store_id = "f" * 32
            other = ClusterBackup(unguarded.storage_context(**process.parts), generation.parent)
            self._rotate(await self._result(_start(other.create())), set())
            assert generation.exists(), "the backup of another store displaced this one"

    async def rot_and_repair(self):
        """Destroy all pieces of some files after a backup, and repair them as ``callfs repair --deep`` does."""
        cluster, properties, directory = self._cluster, self._properties, self._directory / "repair"
        backup = ClusterBackup(
            unguarded.storage_context(**Process(cluster, self._node()).parts), directory, includes_s3=True
        )
        await self.run(backup.create())
        saved = [each for each in await properties.stored_files() if each.size and each.path not in backup.lost]
        properties.check_restore_into_a_bucket(generations(directory)[-1], backup.lost)
        victims = self._random.sample(saved, min(3, len(saved)))
        for inode in victims:
            cluster.log(f"let all of {describe(inode)} rot")
            for piece in pieces_of(inode.blob):
                properties.note_damage([piece.id])
                disk = cluster.nodes[holder_of(piece)].disk if holder_of(piece) else cluster.bucket
                disk.overwrite(piece.id, self._random.choice((None, bytes(piece.size + 1))))
        await self.run(_repair(self._node().server.context, BackupSearch([directory], cluster.keys)))
        for old in victims:
            new = await cluster.store.get(old.path)
            assert properties.tolerance(new) != UNREADABLE, f"{describe(new)} was not repaired"
            assert (new.id, new.etag, new.mtime, new.mode) == (old.id, old.etag, old.mtime, old.mode)

    async def back_up_around_outage(self):
        """Make a second backup that may lack the files of a node."""
        await self.back_up()
        await self._faults.kill()
        await self.back_up()

    async def back_up_while_the_backup_rots(self):
        """Damage a backup. The next one heals a lost or truncated blob, and a cycle heals a changed blob."""
        cluster, random, directory = self._cluster, self._random, self._directory / "rotting"

        async def back_up():
            process = Process(cluster, self._node())
            at = random.randrange(10**15)
            backup = ClusterBackup(unguarded.storage_context(**process.parts), directory)
            backup.verify_every, publish = VERIFY_EVERY, backup._publish
            backup._publish = lambda store_id, _at: publish(store_id, at)  # the clock is never right
            generation = await self._result(_start(backup.create()))
            assert not isinstance(generation, Exception)
            prune_backups(directory, 1, CLUSTER, created=generation, excludes_s3=True, keys=self._cluster.keys)
            return generation, backup.lost

        generation, _ = await back_up()
        for harm, runs in ((_invert, VERIFY_EVERY), (random.choice((Path.unlink, _truncate)), 1)):
            blobs = sorted(each for each in generation.glob("blobs/*/*") if each.stat().st_size)
            for blob in random.sample(blobs, min(2, len(blobs))):
                cluster.log(f"{harm.__name__} {blob.name} in the backup")
                harm(blob)
            for _ in range(runs):
                generation, lost = await back_up()
            self._properties.check_backup(generation, lost, self._directory / f"restored-{cluster.scheduler.steps}")

    async def back_up_by_calendar_with_a_wrong_clock(self):
        """A clock that is wrong for a while must not expire a backup that a right clock would have kept."""
        random = Random(str(self._cluster.random.getstate()))  # leaves the history's own choices as they are
        directory, periods = self._directory / "calendar", Periods(*(random.randint(0, 2) for _ in range(2)), 3)
        times = list(accumulate((random.randint(1, 8) * DAY for _ in range(40)), initial=20_000 * DAY))
        first = random.randrange(25, 39)
        wrong, error = range(first, first + random.randint(1, 2)), random.choice((-1, 1)) * random.randint(99, 9999)
        self._cluster.log(f"keep {periods}; the clock is off by {error} days for backups {list(wrong)}")
        backup = ClusterBackup(unguarded.storage_context(**Process(self._cluster, self._node()).parts), directory)
        backup.periods = periods
        template = (await self._result(_start(backup.create()))).rename(directory / "template")
        about, made = read_manifest(template), []
        for number, at in enumerate(times):
            dated = at + error * DAY * (number in wrong)
            made.append(directory / f"{name_for(dated)}-{number}")
            shutil.copytree(template, made[-1], copy_function=os.link, ignore=shutil.ignore_patterns(MANIFEST))
            manifest = msgspec.structs.replace(about, at=dated, sequence=number + 1)
            (made[-1] / MANIFEST).write_bytes(msgspec.json.encode(manifest))
            if number < first - 1:
                continue
            prune_backups(directory, 1, CLUSTER, created=made[-1], excludes_s3=True, keys=self._cluster.keys)
            for count, pattern in ((periods.daily, "%F"), (periods.weekly, "%G%V"), (periods.monthly, "%Y%m")):
                last = {
                    time.strftime(pattern, time.localtime(times[each] // 10**6)): each for each in range(number + 1)
                }
                due = {each for each in list(last.values())[::-1][:count] if each not in wrong}
                assert all(made[each].exists() for each in due), f"backup {number} expired one of {due}"
            if number < first and not backup.lost:
                assert sum(map(Path.exists, made)) <= 7, "old backups do not expire"

    def _rotate(self, created, needed):
        """Keep one backup, which must not cost any of the ``needed`` content."""
        before = set().union(*self._backups.values())
        prune_backups(created.parent, 1, CLUSTER, created=created, excludes_s3=True, keys=self._cluster.keys)
        self._backups = {path: digests for path, digests in self._backups.items() if path.exists()}
        assert before & needed <= set().union(*self._backups.values()), "rotation removed the last copy of a file"


async def _repair(context, search):
    async def stream(chunks):
        for chunk in chunks:
            yield chunk

    lost = []
    for step in (lost_files.verify_page, lost_files.list_lost):
        after = ""
        while after is not None:
            page = await step(context, after)
            lost, after = lost + page.files, page.after
    for found in search.find(each.sha256 for each in lost):
        for file in (each for each in lost if each.sha256 == found.sha256):
            await lost_files.supply(context, file.id, stream(found.read()))
