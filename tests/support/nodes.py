"""Several nodes in one process: one store, a disk for each, one S3 for all, and peers that talk without a wire."""

import secrets
from collections.abc import Mapping, Sequence
from typing import Any

from twisted.internet.defer import Deferred, succeed
from zope.interface import implementer

from callfs.backends.crc_hasher import CrcHasher
from callfs.backends.interfaces import (
    BlobDamaged,
    BlobStat,
    CommittedBlob,
    Hasher,
    IBlobBackend,
    IBlobReader,
    IPeers,
    IStagedBlob,
    IVerifyingBackend,
)
from callfs.backends.shared_digest import SharedDigest
from callfs.backends.sidecars import Checksums, parse_sidecar
from callfs.backends.whole_blobs import store_in_steps
from callfs.errors import PeerUnavailable
from callfs.fs.filesystem import Filesystem
from callfs.fs.types import MoveRequest
from callfs.ids import key_number
from callfs.jobs.redundancy.reconciler import INTERVAL_SECONDS, Reconciler
from callfs.jobs.redundancy.scrubber import Scrubber, ScrubSettings
from callfs.metadata.commands import RegisterInstance, SetDirectory
from callfs.metadata.storage.policy import StoragePolicy
from callfs.metadata.storage.stored import damaged_ids
from callfs.metadata.storage.topology import NodeReport
from callfs.model import BlobRef, Inode, LocalPlacement, Placement, Principal, S3Placement
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.threads import SynchronousRunner
from callfs.storage.content.executor import layout_of
from callfs.storage.content.verified import CopyReader
from callfs.storage.context import StorageContext
from callfs.storage.settings import EngineSettings
from callfs.storage.sidecar_builds import compute_sidecar, stored_checksums
from tests.support import unguarded
from tests.support.engine import (
    ALICE,
    NODE,
    USERS,
    Counts,
    EngineCase,
    SteppedBackend,
    build_filesystem,
    read_all,
    upload,
)
from tests.support.memory_backend import MemoryBackend

SECOND = "node-2"
THIRD = "node-3"
NODES = (NODE, SECOND, THIRD)
S3 = S3Placement()
FAST_SCRUB = ScrubSettings(rate_bytes=1 << 40, interval_seconds=86400.0, position=None)


class Network:
    """The disks of all nodes by name; what is ``down`` can't be reached by the others, also in mid-stream."""

    def __init__(self) -> None:
        self.disks: dict[str, IBlobBackend] = {}
        self.down: set[str] = set()

    def check(self, instance_id: str) -> None:
        """
        Whether a node can be reached.

        :raises callfs.errors.PeerUnavailable: it can't.
        """
        if instance_id in self.down:
            raise PeerUnavailable(f"{instance_id} doesn't answer")


@implementer(IStagedBlob)
class _RemoteStage:
    def __init__(self, inner: IStagedBlob, network: Network, instance_id: str) -> None:
        self._inner = inner
        self._network = network
        self._instance_id = instance_id

    @returns_deferred
    async def write(self, data: bytes) -> None:
        """See :meth:`IStagedBlob.write`."""
        self._network.check(self._instance_id)
        await self._inner.write(data)

    @returns_deferred
    async def commit(self) -> CommittedBlob:
        """See :meth:`IStagedBlob.commit`."""
        self._network.check(self._instance_id)
        return await self._inner.commit()

    def abort(self) -> Deferred[None]:
        """See :meth:`IStagedBlob.abort`: a node whose caller is gone aborts by itself."""
        return self._inner.abort()


@implementer(IBlobReader)
class _RemoteReader:
    def __init__(self, inner: IBlobReader, network: Network, instance_id: str) -> None:
        self.size = inner.size
        self._inner = inner
        self._network = network
        self._instance_id = instance_id

    @returns_deferred
    async def read(self, offset: int, length: int) -> bytes:
        """See :meth:`IBlobReader.read`."""
        self._network.check(self._instance_id)
        return await self._inner.read(offset, length)

    def fileno(self) -> int | None:
        """See :meth:`IBlobReader.fileno`: bytes from elsewhere have none."""
        return None

    def close(self) -> None:
        """See :meth:`IBlobReader.close`."""
        self._inner.close()


@implementer(IBlobBackend, IVerifyingBackend)
class RemoteBlobs:
    """The disk of another node, as the port of peers promises it."""

    name = "localfs"

    def __init__(self, network: Network, instance_id: str) -> None:
        self._network = network
        self._instance_id = instance_id

    @property
    def _disk(self) -> IBlobBackend:
        self._network.check(self._instance_id)
        return self._network.disks[self._instance_id]

    @returns_deferred
    async def stage(
        self,
        blob_id: str,
        declared_size: int | None = None,
        hashers: Sequence[Hasher] = (),
        sha256: SharedDigest | None = None,
    ) -> IStagedBlob:
        """See :meth:`IBlobBackend.stage`."""
        staged = await self._disk.stage(
            blob_id, declared_size, hashers, sha256 if isinstance(sha256, CrcHasher) else None
        )
        return _RemoteStage(staged, self._network, self._instance_id)

    def store(self, blob_id: str, data: bytes, sha256: SharedDigest | None = None) -> Deferred[CommittedBlob]:
        """See :meth:`IBlobBackend.store`."""
        return store_in_steps(self, blob_id, data)

    @returns_deferred
    async def open(self, blob_id: str) -> IBlobReader:
        """See :meth:`IBlobBackend.open`."""
        return _RemoteReader(await self._disk.open(blob_id), self._network, self._instance_id)

    @returns_deferred
    async def open_verified(self, blob_id: str, size: int, sha256: bytes) -> IBlobReader:
        """See :meth:`IVerifyingBackend.open_verified`."""
        disk, checksums = self._disk, None
        reader, blob = await disk.open(blob_id), BlobRef(blob_id, size, sha256, LocalPlacement(self._instance_id))
        if not key_number(blob_id) and (checksums := await stored_checksums(disk, blob)) is None:
            try:
                checksums = parse_sidecar(await compute_sidecar(reader, SynchronousRunner(), blob), size, sha256)
            except BlobDamaged:
                checksums = Checksums(size, b"")  # no chunk matches
        return _RemoteReader(CopyReader(reader, checksums), self._network, self._instance_id)

    @returns_deferred
    async def delete(self, blob_id: str, size: int | None = None) -> None:
        """See :meth:`IBlobBackend.delete`."""
        await self._disk.delete(blob_id)

    @returns_deferred
    async def stat(self, blob_id: str) -> BlobStat:
        """See :meth:`IBlobBackend.stat`."""
        return await self._disk.stat(blob_id)

    def close(self) -> Deferred[None]:
        """See :meth:`IBlobBackend.close`."""
        return succeed(None)

    def __getattr__(self, name: str) -> Any:
        if name == "__conform__":
            raise AttributeError(name)  # whether it seeks: no
        raise NotImplementedError(name)


@implementer(IPeers)
class DirectPeers:
    """Peers as one node knows them."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self._suspected: set[str] = set()

    @returns_deferred
    async def blobs(self, instance_id: str) -> IBlobBackend:
        """See :meth:`IPeers.blobs`."""
        if instance_id not in self._network.disks:
            raise PeerUnavailable(f"nobody knows {instance_id}")
        return RemoteBlobs(self._network, instance_id)

    def known(self) -> Deferred[Mapping[str, str]]:
        """See :meth:`IPeers.known`."""
        return succeed({name: f"https://{name}.example" for name in self._network.disks})

    def probe(self, instance_id: str) -> Deferred[bool]:
        """See :meth:`IPeers.probe`."""
        self._suspected.add(instance_id)
        return succeed(not self.is_suspected(instance_id))

    def is_suspected(self, instance_id: str) -> bool:
        """See :meth:`IPeers.is_suspected`. The background probe succeeds as soon as the node is reachable."""
        if instance_id in self._network.disks and instance_id not in self._network.down:
            self._suspected.discard(instance_id)
        return instance_id in self._suspected

    def close(self) -> Deferred[None]:
        """See :meth:`IPeers.close`."""
        return succeed(None)


class NodesCase(EngineCase):
    """
    A test with three nodes and S3. ``filesystem`` and ``backend`` are the first node's.

    :cvar options: settings of the engine on all nodes.
    :cvar zones: the zones of the nodes that are not their own.
    :cvar is_new_store: whether the root keeps the policy of a new store. An upgraded store has none.
    """

    options: Mapping[str, Any] = {}
    zones: Mapping[str, str] = {}
    is_new_store = False

    async def setUp(self) -> None:
        self.network = Network()
        self.s3 = self._stepped(MemoryBackend(now=self.now, name="s3"), "s3")
        self.disks: dict[str, SteppedBackend] = {}
        self.nodes: dict[str, Filesystem] = {}
        self.counts: dict[str, Counts] = {}
        self.ordered = 0
        await super().setUp()
        for name in NODES:
            if name != NODE:
                self.disks[name] = self._stepped(self.clock.watch(await self.make_backend()), "localfs")
                self.nodes[name] = self.make_node(name)
        self.network.disks.update(self.disks)
        await self.heartbeat()
        if not self.is_new_store:
            await self.set_policy(unset=("survive",))

    def _stepped(self, inner: IBlobBackend, name: str) -> SteppedBackend:
        stepped = SteppedBackend(inner)
        stepped.name = name
        return stepped

    def make_filesystem(self, **changes: Any) -> Filesystem:
        """The first node."""
        self.disks.setdefault(NODE, self.backend)
        self.nodes[NODE] = self.make_node(NODE, **changes)
        return self.nodes[NODE]

    def make_node(self, name: str, **changes: Any) -> Filesystem:
        """A node over its disk and what all share."""
        self.counts.setdefault(name, self.metrics if name == NODE else Counts())
        arguments = self.parts_of(name) | {
            "metrics": self.counts[name],
            "locks": self.locks,
            "users": USERS,
            "on_garbage_queued": self._kicked,
            "on_replication_queued": self._ordered,
        }
        return build_filesystem(**{**arguments, **changes})

    def context_of(self, name: str = NODE, **changes: Any) -> StorageContext:
        """The context of a node's background jobs."""
        return unguarded.storage_context(**{**self.parts_of(name), "metrics": self.counts[name], **changes})

    def make_reconciler(self, name: str = NODE, repair_delay_seconds: float = 900.0, **changes: Any) -> Reconciler:
        """A node's reconciler, not yet started."""
        reconciler = Reconciler(self.context_of(name, **changes), repair_delay_seconds)
        self.addCleanup(lambda: reconciler.stopService())
        return reconciler

    def make_scrubber(self, name: str = NODE, settings: ScrubSettings = FAST_SCRUB, **changes: Any) -> Scrubber:
        """A node's scrubber, not yet started."""
        scrubber = Scrubber(self.context_of(name, **changes), settings)
        self.addCleanup(lambda: scrubber.stopService())
        return scrubber

    async def heartbeat(self, *names: str, report: NodeReport | None = None, late_seconds: float = 0.0) -> None:
        """Register nodes, by default all, as their heartbeats do. Their clocks may be late."""
        for name in names or self.nodes:
            command = RegisterInstance(
                at=self.now() - int(late_seconds * 1_000_000),
                instance_id=name,
                root_id=f"root of {name}",
                api_endpoint=f"https://{name}.example",
                zone=self.zones.get(name, name),
                report=report or NodeReport(),
            )
            await self.store.apply(command)

    async def reconcile(self, repair_delay_seconds: float = 900.0) -> int:
        """Run the walks and reconcilers of all reachable nodes until they rest, and count the files changed."""
        before = self.store.steps.passed["applied Relocate"]
        running = [name for name in self.nodes if name not in self.network.down]
        reconcilers = [self.make_reconciler(name, repair_delay_seconds) for name in running]
        await self.heartbeat(*running)
        for reconciler in reconcilers:
            reconciler.startService()
        for _ in range(20):
            changed = self.store.steps.passed["applied Relocate"]
            await self.advance(INTERVAL_SECONDS)
            await self.heartbeat(*running)
            if self.store.steps.passed["applied Relocate"] == changed:
                break
        else:
            raise AssertionError("the reconcilers never came to rest")
        for reconciler in reconcilers:
            await reconciler.stopService()
        return self.store.steps.passed["applied Relocate"] - before

    async def layout_of(self, path: str) -> dict[str, int]:
        """The number of intact copies or shards in each location."""
        return dict(layout_of(await self.store.get(path)).intact)

    async def marks_of(self, *paths: str) -> set[str]:
        """The IDs of the copies and shards that are marked as damaged."""
        return {blob_id for path in paths for blob_id in damaged_ids(await self.store.get(path))}

    async def set_policy(self, path: str = "/", unset: tuple[str, ...] = (), **fields: Any) -> None:
        """Change the storage policy of a directory."""
        admin = Principal("root", is_admin=True)
        await self.store.apply(
            SetDirectory(at=self.now(), principal=admin, path=path, storage=StoragePolicy(**fields), unset=unset)
        )

    def parts_of(self, name: str) -> dict[str, Any]:
        """What everything on a node is made of."""
        return {
            "metadata": self.store,
            "backends": {"localfs": self.disks[name], "s3": self.s3},
            "peers": DirectPeers(self.network),
            "settings": self.settings(name),
            "now": self.now,
            "clock": self.clock,
            "token_bytes": secrets.token_bytes,
            "failpoint": self._reached,
        }

    def settings(self, name: str, **changes: Any) -> EngineSettings:
        """The settings of a node."""
        return EngineSettings(**{"instance_id": name, **self.options, **changes})

    def _ordered(self) -> None:
        self.ordered += 1

    async def put_at(
        self, name: str, path: str, data: bytes = b"content", principal: Principal = ALICE, **options: Any
    ) -> Inode:
        """PUT a file through a node; the file."""
        written = await self.nodes[name].session(principal).write(path, *upload(data, **options))
        return written.inode

    async def read_at(self, name: str, path: str) -> bytes:
        """What a reader gets through a node."""
        return await read_all(await self.nodes[name].session(ALICE).open(path))

    async def move_at(
        self, name: str, source: str, destination: str, principal: Principal = ALICE, **options: Any
    ) -> Inode:
        """PATCH through a node."""
        return (
            await self.nodes[name]
            .session(principal)
            .move(MoveRequest(source=source, destination=destination, **options))
        ).inode

    async def blob_of(self, path: str) -> BlobRef:
        """The blob of a file."""
        inode = await self.store.get(path)
        assert inode is not None
        assert inode.blob is not None
        return inode.blob

    async def places_of(self, path: str) -> list[Placement]:
        """Where a file's copies are, the first one first."""
        return [copy.placement for copy in (await self.blob_of(path)).copies()]

    def on(self, name: str) -> LocalPlacement:
        """The disk of a node."""
        return LocalPlacement(name)

    async def ids_at(self, place: SteppedBackend) -> list[str]:
        """The blobs somewhere."""
        return [blob.id for blob in await place.inner.list_blobs()]

    async def damage(self, place: SteppedBackend, blob_id: str, data: bytes) -> None:
        """Put other bytes into a blob."""
        await place.inner.delete(blob_id)
        staged = await place.inner.stage(blob_id)
        await staged.write(data)
        await staged.commit()

    async def all_named(self) -> None:
        """Check that nobody holds anything, and that every blob anywhere has a name or is garbage."""
        for place in (*self.disks.values(), self.s3):
            assert place.stages == set()
            assert place.readers == set()
            ids = await self.ids_at(place)
            assert sorted(ids) == sorted(await self.store.named_blobs(ids))
        assert self.locks.held == []
