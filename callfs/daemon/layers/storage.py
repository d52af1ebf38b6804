"""The step that builds the context in which a node's jobs place and verify content."""

from callfs.config.schema import Config
from callfs.daemon.layers.adapters import Adapters
from callfs.daemon.layers.runtime import Runtime
from callfs.daemon.node_jobs import GetJobs
from callfs.daemon.process import CLOCK, random_source, wall_clock
from callfs.daemon.settings import (
    engine_settings,
)
from callfs.runtime.fair_queue import Queues
from callfs.runtime.periodic_job import LeaseState
from callfs.storage.context import StorageContext, disk_is_present
from callfs.storage.upload_slots import LocalSlots


def build_storage(config: Config, runtime: Runtime, adapters: Adapters, jobs: GetJobs) -> StorageContext:
    """Build the context of the background jobs."""
    # Raft nodes poll their own copies, which costs less than a lease unless they share a bucket.
    has_lease = config.metadata_path is None or (config.raft_metadata and adapters.bucket is not None)
    return StorageContext(
        metadata=adapters.store,
        recent_metadata=adapters.recent_store,
        backends=adapters.backends(),
        read_cache=adapters.read_cache,
        peers=adapters.peer_clients.peers,
        keys=adapters.keyring,
        quotas=adapters.quotas,
        is_rewound=adapters.rewind_guard.is_rewound,
        may_delete_objects=adapters.rewind_guard.may_delete_objects,
        has_disk=disk_is_present if adapters.disk is None else adapters.disk.presence.check,
        maintenance=LeaseState(has_lease),
        settings=engine_settings(config),
        now=wall_clock,
        lower_bound=CLOCK.earliest,
        credential_clock=CLOCK.for_credentials,
        clock=runtime.reactor,
        token_bytes=random_source(),
        metrics=runtime.metrics,
        failpoint=runtime.failpoint,
        jobs=runtime.disk_threads(),
        s3_upload_slots=LocalSlots(Queues(runtime.reactor)),  # no request waits for those of the jobs
        memory=runtime.memory,
        on_replication_queued=lambda: jobs().reconciler.kick(),
    )
