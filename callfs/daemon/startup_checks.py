"""Startup checks that the metadata store, the data directory and the bucket belong together."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from callfs.backends.localfs.identity import Verdict, check_identity, check_unmarked
from callfs.config.rules import guessed_url_warning
from callfs.config.schema import Config
from callfs.daemon.node import Node
from callfs.daemon.process import wall_clock
from callfs.daemon.readiness import ReadinessChecks
from callfs.daemon.storage import LocalDisk
from callfs.errors import PeerUnavailable, StartupError
from callfs.jobs.bucket.trial import hold_after_trial
from callfs.metadata.commands import RegisterInstance
from callfs.metadata.go_server import GoServerDatabase
from callfs.metadata.interfaces import SWITCHED_TO_RAFT_ADVICE, WrongStore
from callfs.model import S3Placement
from callfs.runtime.deferreds import returns_deferred, with_timeout
from callfs.runtime.file_status import exists, is_file
from callfs.runtime.mounts import missing_mount

_PAGE_SIZE = 1000

_log = Logger()


class IdentityChecks:
    """
    Identity checks that run before anything is written to or deleted from a node's storage.

    :param checks: the readiness checks, which receive the verified identity of the data directory.
    :param clock: the clock used to time out the bucket ownership query.
    :param missing_mount: finds a mount point that contains one of the paths and should be mounted, but is not.
    """

    def __init__(
        self,
        node: Node,
        config: Config,
        checks: ReadinessChecks,
        clock: IReactorTime,
        missing_mount: Callable[[Iterable[Path]], Path | None] = missing_mount,
    ) -> None:
        self._node = node
        self._config = config
        self._checks = checks
        self._clock = clock
        self._missing_mount = missing_mount

    @returns_deferred
    async def expected_store_id(self) -> str | None:
        """
        Return the ID of the store that the node's files belong to, so that an empty store is not used by mistake.

        :return: the store ID, or ``None`` if none is recorded, as on a new node.
        :raises StartupError: the node has files but their store is unknown, a new cluster would be bootstrapped for
            existing files, or the node would be initialized under an unmounted mount point.
        """
        disk, bucket = self._node.disk, self._node.bucket
        store_id: str | None = None
        if disk is not None:
            identity = disk.root.identity()
            store_id = None if identity is None else identity.store_id
            if identity is None:
                decision = check_unmarked(None, disk.root.has_blobs())
                if decision.verdict is Verdict.REFUSE:
                    raise StartupError(f"{decision.message} (data directory {disk.root.path})")
        if store_id is None and bucket is not None:
            # An unresponsive bucket is checked later, while the node serves content that does not need it.
            with suppress(PeerUnavailable):
                seconds = self._config.server.metadata_op_timeout
                store_id = await with_timeout(bucket.bucket.owner(), seconds, self._clock, _s3_timeout)
        if store_id is not None:
            self._refuse_new_cluster(store_id)
        else:
            self._refuse_unmounted_disk()
        return store_id

    @returns_deferred
    async def open_store(self, expected_id: str | None) -> None:
        """
        Open the metadata store.

        :raises StartupError: the node's files belong to another store. The message includes their location.
        """
        try:
            await self._node.store.open(expected_id=expected_id)
        except GoServerDatabase:
            _log.warn("the metadata store is the database of the Go server", event="go_server_database")
            raise
        except WrongStore as error:
            disk = self._node.disk
            location = "" if disk is None else f" (data directory {disk.root.path})"
            raise StartupError(f"{error}{location}") from error

    def _refuse_new_cluster(self, store_id: str) -> None:
        raft = self._config.raft
        if self._node.membership is None or not raft.bootstrap or _has_files(raft.data_dir):
            return
        raise StartupError(
            f"this node's files belong to the metadata store {store_id}, but {raft.data_dir} is new, and with "
            f"raft.bootstrap: true the node would form another cluster. {SWITCHED_TO_RAFT_ADVICE}. Otherwise "
            "correct raft.data_dir or restore it. If other members have the metadata, set raft.bootstrap to false, "
            "remove this node from the cluster, and let it rejoin"
        )

    def _refuse_unmounted_disk(self) -> None:
        metadata = self._config.metadata_path
        if metadata is not None and (is_file(metadata) or _has_files(metadata)):
            return
        mount_point = self._missing_mount(self._config.data_paths())
        if mount_point is not None:
            raise StartupError(
                f"{mount_point} has no data of this node yet and isn't mounted, although /etc/fstab lists it: "
                "files would be stored on the underlying file system. Mount it, or remove its line from "
                "/etc/fstab if it is not needed"
            )

    @returns_deferred
    async def verify_data_directory(self) -> None:
        """Verify that the data directory belongs to the metadata store."""
        disk, store = self._node.disk, self._node.store
        if disk is None:
            return
        await self._adopt_if_requested(disk)
        instances = await store.instances()
        identity = disk.root.identity()
        decision = check_identity(
            store_was_empty=store.was_empty,
            store_id=store.store_id,
            instance_id=self._node.instance_id,
            registered={instance.id: instance.root_id for instance in instances},
            identity=identity,
            root_has_blobs=disk.root.has_blobs(),
        )
        if decision.verdict is Verdict.REFUSE:
            raise StartupError(f"{decision.message} ({self._describe_locations(disk)})")
        self._checks.identity = identity or disk.root.adopt(store.store_id)

    async def _adopt_if_requested(self, disk: LocalDisk) -> None:
        """Complete a ``callfs fsck --adopt-root`` that ran before this node could reach the metadata."""
        root, store = disk.root, self._node.store
        if not exists(root.adoption_marker):
            return
        if not root.has_blobs():
            await store.apply(
                RegisterInstance(
                    at=wall_clock(),
                    instance_id=self._node.instance_id,
                    root_id=(root.identity() or root.adopt(store.store_id)).root_id,
                    api_endpoint=self._config.advertise_url,
                    replace_root=True,
                )
            )
        root.adoption_marker.unlink()

    def _describe_locations(self, disk: LocalDisk) -> str:
        store = self._config.metadata_store
        kind = "raft" if self._node.membership is not None else store.type
        database = f"database {store.sqlite_path}" if kind == "sqlite" else f"metadata in {kind}"
        return f"data directory {disk.root.path}, {database}"

    @returns_deferred
    async def verify_bucket(self) -> None:
        """Verify that the bucket belongs to the metadata store. The bucket is inaccessible until this succeeds."""
        store, bucket, checks = self._node.store, self._node.bucket, self._node.bucket_checks
        if bucket is None or checks is None:
            return
        await hold_after_trial(store, wall_clock(), self._config.server.trial)
        if not self._config.server.trial:
            await bucket.bucket.verify_or_claim(store.store_id, store.was_empty, self._references_s3_blobs)
            if fingerprints := await self._node.encryption.confirm():
                await bucket.bucket.mark_encrypted(fingerprints, {})
            await checks.verify()
        elif await bucket.bucket.owner() is not None:  # a new prefix is claimed after the promotion
            await bucket.bucket.verify(store.store_id, store.was_empty)
        bucket.gate.open_gate()

    async def _references_s3_blobs(self) -> bool:
        """Return whether any file has a copy in the bucket. Scans all blobs until it finds one."""
        after = ""
        while page := await self._node.store.list_blobs(after, _PAGE_SIZE):
            if any(isinstance(blob.placement, S3Placement) for blob, _ in page):
                return True
            after = page[-1][0].id
        return False

    @returns_deferred
    async def check_advertised_url(self) -> None:
        """Warn if the URL that this node advertises to other nodes cannot be correct."""
        config = self._config
        others = [each for each in await self._node.store.instances() if each.id != self._node.instance_id]
        if others and config.is_url_guessed:
            _log.warn("{warning}", event="external_url_guessed", warning=guessed_url_warning(config))
            return
        for other in others:
            if other.api_endpoint == config.advertise_url:
                _log.warn(
                    "this node and node {other} both advertise the URL {url}, so other nodes can't read the "
                    "files on their disks. Set instance_discovery.advertise_url on each node to its own URL, not "
                    "to that of a load balancer. If {other} has been retired, drain and forget it ('callfs node')",
                    event="advertise_url_shared",
                    other=other.id,
                    url=other.api_endpoint,
                )


def _s3_timeout() -> PeerUnavailable:
    return PeerUnavailable("S3 isn't responding")


def _has_files(directory: Path) -> bool:
    return exists(directory) and any(directory.iterdir())
