"""The step that builds a node's file system."""

import secrets
import time
from dataclasses import dataclass
from functools import partial

from callfs.config.schema import Config
from callfs.daemon.encryption import NodeKeys
from callfs.daemon.layers.adapters import Adapters
from callfs.daemon.layers.runtime import Runtime
from callfs.daemon.metadata import (
    inline_space_check,
)
from callfs.daemon.node_jobs import GetJobs
from callfs.daemon.process import CLOCK, random_source, wall_clock
from callfs.daemon.settings import (
    configured_users,
    cursor_salt,
    encode_secrets,
    master_secrets,
)
from callfs.daemon.space import disk_low_bytes
from callfs.daemon.storage import (
    build_scratch_space,
)
from callfs.fs import read
from callfs.fs.changes.feed import ChangeFeed
from callfs.fs.context import FileContext, LinkLifetime
from callfs.fs.filesystem import Filesystem
from callfs.fs.handles.table import Handles
from callfs.fs.thumbnails.cache import Cache
from callfs.fs.thumbnails.decoder import Decoder
from callfs.fs.thumbnails.generator import Generator
from callfs.fs.thumbnails.recent import RecentThumbnails
from callfs.fs.thumbnails.service import Thumbnails
from callfs.fs.users import Users
from callfs.fs.webhooks.addresses import AddressGuard
from callfs.fs.webhooks.registry import Webhooks
from callfs.fs.webhooks.sender import Sender
from callfs.runtime.threads import ResilientThreadPool, ThreadRunner
from callfs.storage.context import StorageContext
from callfs.web.semantics.dates import rfc3339


@dataclass(frozen=True, kw_only=True)
class Files:
    """The file system, and those of its parts that the node starts, reloads or stops."""

    filesystem: Filesystem
    thumbnail_cache: Cache
    thumbnail_generator: Generator
    webhook_sender: Sender
    encryption: NodeKeys


def build_files(
    config: Config, runtime: Runtime, adapters: Adapters, storage: StorageContext, jobs: GetJobs
) -> Files:
    """Build the file system with its services."""
    reactor, processes, disk = runtime.reactor, runtime.processes, adapters.disk
    context = _build_context(config, runtime, adapters, storage, jobs)
    feed = ChangeFeed(adapters.store, reactor)
    address_guard = AddressGuard(reactor, config.webhooks.allowed_networks)
    sender = Sender(reactor, address_guard, master_secrets(config), CLOCK.likeliest, rfc3339, config.server.trial)
    # The cache stops growing before the node would purge history to free space.
    cache = Cache(
        config.backend.localfs_root_path, config.thumbnails.cache_size, partial(disk_low_bytes, config.server)
    )
    generator = _build_thumbnail_generator(runtime, context, cache)
    recent = RecentThumbnails(reactor)
    filesystem = Filesystem(
        context,
        link_secrets=encode_secrets(config.auth.single_use_link_secret),
        upload_store=None if disk is None else disk.growing,
        upload_expiry_seconds=config.server.upload_expiry,
        max_keep_seconds=int(config.limits.max_retention),
        in_main_process=processes.procedure,
        changes=feed,
        webhooks=Webhooks(
            adapters.store, feed, sender, wall_clock, secrets.token_bytes, lambda: jobs().dispatcher.kick()
        ),
        handles=Handles(context, build_scratch_space(config, disk, adapters.space_requests, context.jobs)),
        thumbnails=Thumbnails(generator, processes.procedure, recent) if config.thumbnails.enabled else None,
    )
    filesystem.cursor_salt = cursor_salt(config)
    queries = runtime.query_threads()
    on_key_change = partial(_discard_outdated_caches, cache, context, queries, jobs)
    return Files(
        filesystem=filesystem,
        thumbnail_cache=cache,
        thumbnail_generator=generator,
        webhook_sender=sender,
        encryption=NodeKeys(config, storage, disk, adapters.bucket, queries, processes, on_key_change),
    )


def _build_context(
    config: Config, runtime: Runtime, adapters: Adapters, storage: StorageContext, jobs: GetJobs
) -> FileContext:
    """Build the context of requests. Unlike that of the jobs, it is also used in the workers."""
    processes, space_requests = runtime.processes, adapters.space_requests
    return FileContext(
        metadata=storage.metadata,
        backends=storage.backends,
        read_cache=storage.read_cache,
        peers=storage.peers,
        keys=storage.keys,
        quotas=storage.quotas,
        is_rewound=storage.is_rewound,
        may_delete_objects=storage.may_delete_objects,
        has_disk=storage.has_disk,
        maintenance=storage.maintenance,
        alarms=storage.alarms,
        omitted_heartbeat=storage.omitted_heartbeat,
        settings=storage.settings,
        now=storage.now,
        lower_bound=storage.lower_bound,
        credential_clock=storage.credential_clock,
        clock=storage.clock,
        token_bytes=random_source(),
        metrics=storage.metrics,
        failpoint=storage.failpoint,
        jobs=runtime.disk_threads(),
        memory=storage.memory,
        locks=adapters.locks.service,
        queues=runtime.queues,
        users=Users(
            configured_users(config),
            adapters.store,
            CLOCK.for_credentials,
            time.monotonic,
            managers_may_publish=config.s3.managers_may_publish,
        ),
        link_lifetime=LinkLifetime(int(config.limits.max_link_expiry)),
        has_inline_space=inline_space_check(config, adapters.raw_store, runtime.reactor.seconds),
        free_inline_space=None if config.raft_metadata else space_requests.free_inline_space,
        free_allowance=space_requests.free_allowance,
        s3_upload_slots=processes.upload_slots(runtime.queues),
        on_garbage_queued=processes.notifier("garbage", lambda: jobs().janitor.kick()),
        on_sha256_requested=processes.notifier("sha256", lambda: jobs().scrubber.hash_soon()),
        on_replication_queued=processes.notifier("replication", storage.on_replication_queued),
    )


def _build_thumbnail_generator(runtime: Runtime, context: FileContext, cache: Cache) -> Generator:
    """Build the generator. No process starts before the first request."""
    reactor, budget = runtime.reactor, runtime.budget
    # Each decoder can block a thread with its current process and one with the previous. The cache needs another.
    pool = ResilientThreadPool(2 * budget.decoders + 1, "callfs-thumbnails")
    threads = ThreadRunner(reactor, pool)
    decoders = [Decoder(threads, reactor, budget.decoder_bytes) for _ in range(budget.decoders)]
    return Generator(
        partial(read.open_by_id, context), decoders, cache, threads, pool, runtime.queues, context.disk_key
    )


async def _discard_outdated_caches(
    cache: Cache, context: FileContext, threads: ThreadRunner, jobs: GetJobs
) -> None:
    """Delete the thumbnails unless they were written under the current key, and the read cache's plaintext."""
    cache.encryption_key = await context.disk_key()
    await threads.run(cache.discard_outdated)
    if (keeper := jobs().cache_keeper) is not None:
        await keeper.remove_plaintext()
