"""``callfs fsck --adopt-unclaimed`` and ``--discard-unclaimed``."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import click
from twisted.internet.task import deferLater
from twisted.internet.threads import blockingCallFromThread
from twisted.python.threadpool import ThreadPool

from callfs.cli.fsck.rebuild import other_disks
from callfs.cli.json_report import record
from callfs.cli.output import count_text
from callfs.cli.store_job import job_environment, run_with_store
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.daemon.storage import SharedBucket, build_shared_bucket
from callfs.encryption.keys import Keyring
from callfs.errors import PeerUnavailable, S3Unusable
from callfs.jobs.maintenance.fsck_hold import release_hold
from callfs.jobs.rewinds.alarm import end_alarm, note_adoption, record_rewind
from callfs.jobs.rewinds.witness import WitnessFile, WitnessPlace, load_witness, proves_rewind
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.receipts import Receipts
from callfs.metadata.server_store import ServerStore
from callfs.metadata.storage.layout import BUCKET
from callfs.metadata.timeline import read_timeline
from callfs.offline.generation import read_identity
from callfs.offline.keys import confirm_directory, confirm_store
from callfs.offline.reporting import CommandFailed
from callfs.offline.salvage.bucket import BucketBlobs
from callfs.offline.salvage.survey import BlobSource, NodeDisk, locked_disk
from callfs.offline.salvage.unclaimed import adopt_unclaimed
from callfs.runtime.threads import ThreadRunner
from callfs.telemetry.metrics import Metrics


def adopt_blobs(config: Config, keys: Keyring, urls: Sequence[str]) -> None:
    """Turn the unclaimed blobs on the disks and in the bucket into files, then exit."""

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        adoption = _Adoption(config, keys, store, reactor, pool)
        async with AsyncExitStack() as stack:
            await adoption.open(stack, urls)
            await adoption.run()
        if adoption.problems:
            problems = count_text(adoption.problems, "problem")
            raise CommandFailed(f"{problems}, as listed above. Shards on other nodes need --node")

    run_with_store("fsck --adopt-unclaimed", job, read_only=False)


def discard_blobs(config: Config, keys: Keyring) -> None:
    """Turn the unclaimed blobs into orphans, then exit."""

    async def job(store: IMetadataStore, _reactor: Any, _pool: ThreadPool) -> None:
        confirm_directory(keys, config.backend.localfs_root_path)
        await _open_store(config, keys, store)
        # The alarm ends first, so that a concurrent rewind cannot go unreported.
        await end_alarm(store, wall_clock())
        if await release_hold(store, wall_clock()):
            click.echo("The unclaimed blobs of all nodes and the bucket now count as orphaned, and may be deleted.")
        else:
            click.echo("There are no unclaimed blobs.")

    run_with_store("fsck --discard-unclaimed", job, read_only=False)


async def _open_store(config: Config, keys: Keyring, store: IMetadataStore) -> None:
    root = config.backend.localfs_root_path
    await store.open(expected_id=None if root is None else read_identity(root).store_id)
    await confirm_store(keys, store)


class _Adoption:
    """
    One run of ``--adopt-unclaimed``.

    :ivar problems: the number of problems that have been reported.
    """

    def __init__(
        self, config: Config, keys: Keyring, store: IMetadataStore, reactor: Any, pool: ThreadPool
    ) -> None:
        self.problems = 0
        self._config = config
        self._keys = keys
        self._store = store
        self._reactor = reactor
        self._pool = pool
        self._environment = job_environment(reactor, pool)
        self._call = partial(blockingCallFromThread, reactor)
        self._sources: dict[str, BlobSource] = {}
        self._witnesses: list[WitnessPlace] = []

    async def open(self, stack: AsyncExitStack, urls: Sequence[str]) -> None:
        """Open the store, the disks and the bucket, and verify that they belong together."""
        config, keys = self._config, self._keys
        bucket = build_shared_bucket(config, self._reactor, self._pool, Metrics(), wall_clock, keys=keys)
        disks: list[NodeDisk] = []
        if config.backend.localfs_root_path is not None or bucket is None:
            own = stack.enter_context(locked_disk(config, wall_clock(), keys))
            disks.append(own)
            self._witnesses.append(WitnessFile(own.root.path, ThreadRunner(self._reactor, self._pool)))
        disks += await stack.enter_async_context(other_disks(config, keys, urls, self._environment, disks))
        await _open_store(config, keys, self._store)
        registered = {(each.id, each.root_id) for each in await self._store.instances()}
        for disk in disks:
            if (disk.instance.id, disk.instance.root_id) not in registered:
                raise CommandFailed(f"the store does not know the disk of {disk.instance.id}. Nothing was changed")
            self._sources[disk.instance.id] = disk
        if bucket is not None:
            stack.push_async_callback(bucket.blobs.close)
            try:
                await self._open_bucket(bucket)
            except (PeerUnavailable, S3Unusable) as error:
                if not disks:
                    raise
                self._environment.report.warn(f"the bucket was not examined: {error}")
                self.problems += 1

    async def _open_bucket(self, bucket: SharedBucket) -> None:
        store, backend = self._store, bucket.bucket
        if self._sources and await backend.owner() is None:  # it replaces a lost bucket
            self._environment.report.warn("The bucket was not examined, because no store has claimed it.")
            return
        await backend.verify(store.store_id, store.was_empty)
        bucket.gate.open_gate()
        fingerprints = await backend.fingerprints()
        self._keys.confirm(fingerprints, "the bucket")
        self._sources[BUCKET] = BucketBlobs(bucket.blobs, backend.read_label, fingerprints, store, self._call)
        self._witnesses.append(backend)

    async def run(self) -> None:
        """Adopt the blobs, and end the alarm about a rewind if no location remains."""
        store = self._store
        if isinstance(store, ServerStore):
            await self._check_witnesses(store.receipts)
        timeline = await read_timeline(store)
        count, problems = await adopt_unclaimed(
            store, self._environment, self._sources, self._call, self._wait_for_writers
        )
        self.problems += problems
        record(files=count)
        click.echo(f"Adopted {count_text(count, 'file')}. Each is private to the user who wrote it.")
        if problems:
            return
        locations = [each.id for each in await store.instances() if each.root_id is not None]
        if self._config.backend.s3_bucket_name is not None:
            locations.append(BUCKET)
        if remaining := await note_adoption(store, wall_clock(), timeline, self._sources, locations):
            names = ", ".join(remaining).replace(BUCKET, "the bucket")
            click.echo(f"The alarm about lost commits stays until this command has also examined {names}.")

    async def _check_witnesses(self, receipts: Receipts) -> None:
        """Notice a rewind since which no daemon has run. No blob would count as unclaimed otherwise."""
        for place in self._witnesses:
            witness = await load_witness(place)
            if witness is not None and await proves_rewind(self._store, receipts, witness):
                await record_rewind(self._store, wall_clock(), witness)
                self._environment.report.warn(
                    "The database has gone back in time. Revoked keys, links and grants may work again."
                )

    async def _wait_for_writers(self) -> None:
        """Let the nodes that may be running publish the objects that they had just stored."""
        may_run = [each for each in await self._store.instances() if each.id not in self._sources]
        if BUCKET in self._sources and may_run:
            server = self._config.server
            seconds = server.file_op_timeout + 2 * server.metadata_op_timeout
            self._environment.report.warn(f"Waiting {seconds:.0f} s for uploads in progress.")
            await deferLater(self._reactor, seconds)
