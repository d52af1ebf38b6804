"""``callfs fsck --adopt-unclaimed`` and ``--discard-unclaimed``."""

from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import click
from twisted.internet.threads import blockingCallFromThread
from twisted.python.threadpool import ThreadPool

from callfs.cli.fsck.rebuild import other_disks
from callfs.cli.fsck.rewinds import begin_offline_changes, notice_rewind
from callfs.cli.json_report import record
from callfs.cli.output import count_text
from callfs.cli.store_job import job_environment, run_with_store
from callfs.config.schema import Config
from callfs.daemon.bucket_checks import build_claimant
from callfs.daemon.process import wall_clock
from callfs.daemon.storage import SharedBucket, build_shared_bucket
from callfs.encryption.keys import Keyring
from callfs.errors import PeerUnavailable, S3Unusable
from callfs.jobs.maintenance.fsck_hold import release_hold
from callfs.jobs.rewinds.alarm import blob_locations, end_alarm, note_adoption
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.layout import BUCKET
from callfs.metadata.timeline import read_timeline
from callfs.offline.generation import read_identity
from callfs.offline.keys import confirm_directory, confirm_store
from callfs.offline.reporting import CommandFailed
from callfs.offline.salvage.bucket import BucketBlobs
from callfs.offline.salvage.survey import BlobSource, NodeDisk, locked_disk
from callfs.offline.salvage.unclaimed import adopt_unclaimed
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

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        confirm_directory(keys, config.backend.localfs_root_path)
        await _open_store(config, keys, store)
        if store.may_rewind:
            bucket = build_shared_bucket(config, reactor, pool, Metrics(), wall_clock, keys=keys)
            try:
                if await notice_rewind(
                    store,
                    config.backend.localfs_root_path,
                    None if bucket is None else bucket.bucket,
                    may_record=True,
                ):
                    raise CommandFailed("nothing was discarded. To give up these files too, run the command again")
            finally:
                if bucket is not None:
                    await bucket.blobs.close()
        # The alarm ends first, so that a concurrent rewind cannot go unreported.
        await end_alarm(store, wall_clock())
        if await release_hold(store, wall_clock()):
            click.echo("The unclaimed blobs of all nodes and the bucket now count as orphaned, and may be deleted.")
            click.echo(
                "If they exceed 1% of the blobs, the orphan sweep stops; 'callfs status' then says what to do."
            )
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
        self._bucket: SharedBucket | None = None

    async def open(self, stack: AsyncExitStack, urls: Sequence[str]) -> None:
        """Open the store, the disks and the bucket, and verify that they belong together."""
        config, keys = self._config, self._keys
        bucket = build_shared_bucket(config, self._reactor, self._pool, Metrics(), wall_clock, keys=keys)
        disks: list[NodeDisk] = []
        if config.backend.localfs_root_path is not None or bucket is None:
            own = stack.enter_context(locked_disk(config, wall_clock(), keys))
            disks.append(own)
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
        await self._require_sole(bucket)
        bucket.gate.open_gate()
        fingerprints = await backend.fingerprints()
        self._keys.confirm(fingerprints, "the bucket")
        self._sources[BUCKET] = BucketBlobs(bucket.blobs, backend, fingerprints, store, self._call)
        self._bucket = bucket

    async def _require_sole(self, bucket: SharedBucket) -> None:
        """Check that the unclaimed objects are not the files of a second database, which would lose them."""
        claimant = build_claimant(self._config, self._store, bucket, self._reactor)
        await claimant.check()
        if not claimant.is_sole:
            click.echo("Checking that no second database uses the bucket. This takes up to a minute.", err=True)
            await claimant.require_sole()

    async def run(self) -> None:
        """Adopt the blobs, and end the alarm about a rewind if no location remains."""
        store = self._store
        bucket = self._bucket
        await notice_rewind(
            store,
            self._config.backend.localfs_root_path,
            None if bucket is None else bucket.bucket,
            may_record=True,
        )
        await begin_offline_changes(store)
        timeline = await read_timeline(store)
        result = await adopt_unclaimed(
            store, self._environment, self._sources, self._call, None if bucket is None else bucket.blobs
        )
        problems = result.problems
        if isinstance(objects := self._sources.get(BUCKET), BucketBlobs):
            problems += len(objects.skipped)
            for message in objects.skipped:
                self._environment.report.warn(message)
        self.problems += problems
        record(files=result.files)
        click.echo(f"Adopted {count_text(result.files, 'file')}. Each is private to the user who wrote it.")
        if result.newer_directory is not None:
            click.echo(
                f"The files under {result.newer_directory} are the newer versions. The original paths still have "
                "the earlier content, unless they have been written since the loss."
            )
        locations = await blob_locations(store, self._config.backend.s3_bucket_name is not None)
        if self._sources.keys() >= set(locations):
            problems -= result.incomplete  # no further run can find more shards
        if problems:
            return
        if remaining := await note_adoption(store, wall_clock(), timeline, self._sources, locations):
            names = ", ".join(remaining).replace(BUCKET, "the bucket")
            click.echo(f"The alarm about lost commits stays until this command has also examined {names}.")
