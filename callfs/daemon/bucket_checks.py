"""Construction of the checks that nodes and databases agree on the bucket (part of the composition root)."""

import hashlib
import os
import secrets
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.daemon.storage import SharedBucket
from callfs.errors import PeerUnavailable
from callfs.jobs.bucket.claim import Claimant, ClaimWatch
from callfs.jobs.bucket.location import record_location
from callfs.jobs.bucket.peer_probe import PeerProbe
from callfs.jobs.bucket.reports import BucketReport, BucketReports
from callfs.jobs.health.machine import machine_id
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Instance
from callfs.runtime.deferreds import gather_all
from callfs.storage.cluster_state import ALIVE_SECONDS
from callfs.storage.context import StorageContext, microseconds
from callfs.storage.placement.rules import S3_BACKEND

_SO_NETNS_COOKIE = 71
_DSN_VARIABLES = (
    "PGHOST",
    "PGHOSTADDR",
    "PGPORT",
    "PGDATABASE",
    "PGUSER",
    "PGSERVICE",
    "PGSERVICEFILE",
    "PGOPTIONS",
)
"""The variables from which libpq takes what a DSN omits."""


@dataclass(frozen=True)
class NodeBucketReports:
    """
    The implementation of :class:`callfs.jobs.bucket.reports.BucketReports`.

    :param ask: requests the report of another node.
    """

    context: StorageContext
    bucket: SharedBucket | None
    spare_bytes: Callable[[], Awaitable[int | None]]
    ask: Callable[[Instance, str], Deferred[BucketReport | None]]

    async def own(self, probe: str = "") -> BucketReport:
        """Return this node's report."""
        settings, bucket, sees_probe = self.context.settings, self.bucket, None
        if probe and bucket is not None and bucket.gate.is_open:
            with suppress(PeerUnavailable):
                sees_probe = await bucket.bucket.has_probe(probe)
        backends = {
            "backend.default_backend": settings.default_backend,
            "ha.replica_backend": settings.replica_backend,
            "erasure.shard_backend": settings.erasure.shard_backend,
        }
        return BucketReport(
            settings.instance_id,
            location="" if bucket is None else bucket.bucket.location,
            sees_probe=sees_probe,
            settings=[key for key, backend in backends.items() if backend == S3_BACKEND],
            spare_bytes=await self.spare_bytes() if await self.context.has_disk() else None,
        )

    async def of_peers(self, probe: str = "", peers: Sequence[Instance] = ()) -> list[BucketReport]:
        """Return the reports of some peers, or by default of all."""
        reports = await gather_all([self.ask(node, probe) for node in peers or await self.peers()])
        return [each for each in reports if each is not None]

    async def peers(self) -> list[Instance]:
        """Return the other nodes that have a recent heartbeat."""
        # A copy of the database lists the original's nodes, but does not receive their heartbeats.
        own_id, cutoff = self.context.settings.instance_id, self.context.now() - microseconds(ALIVE_SECONDS)
        registered = await self.context.metadata.instances()
        return [each for each in registered if each.id != own_id and each.last_seen_at >= cutoff]


class BucketChecks:
    """The services of a node that has a bucket."""

    def __init__(
        self, config: Config, context: StorageContext, bucket: SharedBucket, reports: BucketReports
    ) -> None:
        self._context = context
        self._bucket = bucket
        self.probe = PeerProbe(context, bucket.bucket, reports)
        claimant = build_claimant(config, context.metadata, bucket, context.clock)
        # A trial makes no claim, so it never counts as the only database.
        self.claim = ClaimWatch(context, claimant, lambda: bucket.gate.is_open and not config.server.trial)

    async def verify(self) -> None:
        """Run the first checks, before the gate opens. Raises the errors of :meth:`PeerProbe.verify`."""
        await self.probe.verify()
        await record_location(self._context, self._bucket.bucket.location)
        await self.claim.check()

    def can_maintain(self) -> bool:
        """Return whether this node can do the periodic work on the bucket."""
        return self._bucket.is_usable and self.claim.is_sole


def build_claimant(config: Config, store: IMetadataStore, bucket: SharedBucket, clock: IReactorTime) -> Claimant:
    """Build the claimant of a daemon or a command."""
    return Claimant(
        store=store,
        bucket=bucket.bucket,
        node=f"node {config.instance_discovery.instance_id} at {config.advertise_url}",
        seat=cache(partial(_seat, config)),
        now=wall_clock,
        clock=clock,
        token_bytes=secrets.token_bytes,
    )


def _seat(config: Config) -> str:
    """Return a value that two processes share only if they reach the same database."""
    store = config.metadata_store
    try:
        # A path or a host name can mean something else in another container.
        place = _network_id() if config.metadata_path is None else _file_id(config.metadata_path)
    except OSError:
        return secrets.token_hex(8)
    address = store.type, store.dsn and store.dsn.reveal(), store.redis_addr, store.redis_db, store.redis_key_prefix
    # The machine's ID is random, so the hash does not help the provider to guess a password.
    parts = machine_id() or secrets.token_hex(16), place, address, [os.environ.get(name) for name in _DSN_VARIABLES]
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:16]


def _file_id(path: Path) -> str:
    found = path.stat()
    return f"{found.st_dev}:{found.st_ino}"


def _network_id() -> str:
    """Identify the network namespace. Its inode number is no ID, because the next container inherits it."""
    with socket.socket(socket.AF_UNIX) as probe:
        return probe.getsockopt(socket.SOL_SOCKET, _SO_NETNS_COOKIE, 8).hex()  # fails before Linux 5.14
