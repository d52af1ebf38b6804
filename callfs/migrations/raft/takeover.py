"""The driver of a takeover, which polls the other nodes and takes the steps of the election."""

import sqlite3
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger
from twisted.python.threadpool import ThreadPool
from zope.interface import implementer

from callfs.cluster.interfaces import IMigration, ITransport, PeerIdentity, StateUnusable
from callfs.cluster.log.file import LogFile, StoredLog
from callfs.cluster.peer_addresses import PeerAddressBook
from callfs.cluster.rpc_messages import CHUNK_BYTES, MIGRATION_PREFIX
from callfs.cluster.settings import ClusterSettings
from callfs.cluster.snapshots.receiver import InThread
from callfs.cluster.transport.connection import RequestDeclined
from callfs.cluster.transport.link import DeclinedByPeer, NoResponse, RequestNotSent
from callfs.encryption.keys import Keyring
from callfs.errors import CallFSError, MetadataUnavailable, StartupError, UpgradeWaiting
from callfs.ids import TokenBytes
from callfs.metadata.raft.execute import Halted, StatePart
from callfs.migrations.raft import election
from callfs.migrations.raft.election import UNKNOWN_COPY, Copy, Download, Prepare, Status, Step
from callfs.migrations.raft.files import TakeoverFiles, stored_status
from callfs.raft.messages import Count
from callfs.raft.types import RandomSource
from callfs.runtime.deferreds import gather_all, returns_deferred
from callfs.runtime.failpoints import Failpoint, no_failpoint

_POLL_MILLISECONDS = (50, 150)
"""The range of the pause between polls. Its jitter ends a contest between two candidates."""
_STATUS_TIMEOUT_SECONDS = 2.0
_CHUNK_TIMEOUT_SECONDS = 30.0
_RETRY_SECONDS = (1.0, 60.0)
"""The shortest and the longest pause after a step has failed, as on a full disk."""

_UPGRADING = "the metadata is being upgraded"
_FAILED = "the metadata can't be upgraded on this node; its log has the reason"
_NETWORK_ERRORS = (RequestNotSent, NoResponse, DeclinedByPeer)
_LOCAL_ERRORS = (OSError, sqlite3.Error, msgspec.DecodeError, CallFSError, StartupError, Halted)


class _GetStatus(msgspec.Struct, frozen=True, tag="status"):
    """A request for the node's :class:`Status`."""


class _GetChunk(msgspec.Struct, frozen=True, tag="chunk"):
    """A request for the next bytes of the node's copy."""

    copy_id: str
    offset: Count


_REQUESTS: msgspec.msgpack.Decoder[_GetStatus | _GetChunk] = msgspec.msgpack.Decoder(_GetStatus | _GetChunk)
_STATUSES = msgspec.msgpack.Decoder(Status)


@implementer(IMigration)
class Takeover:
    """
    One node's part in the takeover of its cluster.

    :param transport: the transport to the peers, which the node starts and stops.
    :param pool: the thread pool for reading the copy.
    :param new_parts: see :class:`callfs.migrations.raft.files.TakeoverFiles`, also for the parameters after it.
    """

    _log = Logger()

    def __init__(
        self,
        settings: ClusterSettings,
        transport: ITransport,
        *,
        reactor: Any,
        pool: ThreadPool,
        random: RandomSource,
        new_parts: Callable[[], Mapping[bytes, StatePart]],
        keys: Keyring,
        token_bytes: TokenBytes,
        failpoint: Failpoint = no_failpoint,
    ) -> None:
        self._settings = settings
        self._transport = transport
        self._reactor = reactor
        self._pool = pool
        self._random = random
        self._new_parts = new_parts
        self._keys = keys
        self._token_bytes = token_bytes
        self._failpoint = failpoint
        self._addresses = PeerAddressBook(settings.node_id, transport, reactor.seconds, settings.peers)
        self._files: TakeoverFiles | None = None
        self._status: Status | None = None
        """The status that peers see while the takeover runs."""
        self._spare: Copy | None = None
        self._awaited: Sequence[str] = ()
        self._retry_seconds = 0.0
        """The pause after the last step, if that has failed."""
        self._retry_at = 0.0

    def unavailable(self) -> MetadataUnavailable:
        if self._retry_seconds:
            return MetadataUnavailable(_FAILED)
        if self._awaited:
            names = ", ".join(self._awaited)
            text = f"this node serves once most nodes are upgraded and running; it waits for {names}"
            return UpgradeWaiting(text, self._awaited)
        return MetadataUnavailable(_UPGRADING)

    def former_peers(self, stored: StoredLog) -> Mapping[str, str]:
        status = self._status or stored_status(stored)
        return {} if status is None else {each.node_id: each.raft_address for each in status.membership.members}

    @returns_deferred
    async def run(self, log: LogFile, stored: StoredLog, in_thread: InThread) -> StoredLog:
        files = self._files = TakeoverFiles(
            log,
            stored,
            new_parts=self._new_parts,
            keys=self._keys,
            token_bytes=self._token_bytes,
            failpoint=self._failpoint,
        )
        status: Status = await in_thread(files.load_status)
        if not stored.cluster_id and not status.membership.members:
            status = replace(status, chosen=UNKNOWN_COPY)  # the node has never been in a cluster
        self._status = status
        self._addresses.begin()
        try:
            while self._status.chosen is None:
                await self._poll(self._status, files, in_thread)
            status, self._awaited = self._status, ()
            stored = await in_thread(files.finish, status)
        finally:
            self._files = self._status = None
        self._log.info("the cluster has agreed on the upgraded metadata", event="raft_taken_over")
        return stored

    async def _poll(self, own: Status, files: TakeoverFiles, in_thread: InThread) -> None:
        """Ask the peers for their statuses, and take the next step."""
        self._addresses.update_members(own.membership)
        self._addresses.refresh()
        await deferLater(self._reactor, self._random.randrange(*_POLL_MILLISECONDS) / 1000)
        answers = await gather_all([self._status_of(name) for name in self._transport.connected()])
        peers = [each for each in answers if each is not None]
        if outdated := election.outdated_peers(own, peers):
            raise StateUnusable(
                f"the metadata of {', '.join(outdated)} is from an earlier upgrade, and lacks changes that this "
                "node has. Stop each such node, empty its raft.data_dir, and start this node again"
            )
        is_able = self._reactor.seconds() >= self._retry_at
        own = self._status = replace(own, can_stand=is_able and election.can_stand(own, peers))
        step = election.next_step(own, peers, self._spare)
        self._awaited = [] if step is not None else self._missing(own, peers)
        if step is None or not is_able:
            return
        try:
            await self._take(step, own, files, in_thread)
        except (*_NETWORK_ERRORS, *_LOCAL_ERRORS) as error:
            self._back_off(error)
            # A status may have become durable despite the error, and then it needs its copy.
            if not isinstance(step, Status):
                await in_thread(files.discard_copies, own.copy)
        else:
            self._retry_seconds = 0.0

    def _missing(self, own: Status, peers: Sequence[Status]) -> list[str]:
        if own.membership.members:
            return election.missing_voters(own, peers)
        return sorted(self._settings.peers.keys() - {each.node_id for each in (own, *peers)})

    async def _take(self, step: Step, own: Status, files: TakeoverFiles, in_thread: InThread) -> None:
        if isinstance(step, Status):
            await in_thread(files.store_status, step)
            self._status = step
            return
        self._spare = None
        await in_thread(files.discard_copies, own.copy)
        if isinstance(step, Prepare):
            self._log.info("upgrading a copy of the metadata", event="raft_takeover_step", step="prepare")
            self._status = replace(own, copy=await in_thread(files.prepare))
        else:
            self._spare = await self._download(step, files, in_thread)

    async def _download(self, step: Download, files: TakeoverFiles, in_thread: InThread) -> Copy:
        name, copy = step.holder.node_id, step.holder.copy
        assert copy is not None
        self._log.info(
            "downloading the upgraded metadata from {node}", event="raft_takeover_step", step="download", node=name
        )
        for offset in range(0, copy.size, CHUNK_BYTES):
            data = await self._request(name, _GetChunk(copy.id, offset), _CHUNK_TIMEOUT_SECONDS)
            await in_thread(files.append, copy, data)
        downloaded: Copy = await in_thread(files.complete, copy)
        return downloaded

    def _back_off(self, error: Exception) -> None:
        """Let another node stand for a while."""
        assert self._status is not None
        shortest, longest = _RETRY_SECONDS
        self._retry_seconds = min(max(shortest, 2 * self._retry_seconds), longest)
        self._retry_at = self._reactor.seconds() + self._retry_seconds
        self._status = replace(self._status, can_stand=False)
        self._log.error(
            "can't upgrade the metadata, trying again in {seconds:.0f} s: {error}",
            event="raft_takeover_failed",
            seconds=self._retry_seconds,
            error=str(error),
        )

    @returns_deferred
    async def _status_of(self, node_id: str) -> Status | None:
        try:
            status = _STATUSES.decode(await self._request(node_id, _GetStatus(), _STATUS_TIMEOUT_SECONDS))
        except (*_NETWORK_ERRORS, msgspec.DecodeError):
            return None
        return status if status.node_id == node_id else None

    def _request(self, node_id: str, request: _GetStatus | _GetChunk, seconds: float) -> Deferred[bytes]:
        return self._transport.request(node_id, MIGRATION_PREFIX + msgspec.msgpack.encode(request), seconds)

    @returns_deferred
    async def handle_request(self, peer: PeerIdentity, payload: bytes, stored: StoredLog, has_state: bool) -> bytes:
        try:
            request = _REQUESTS.decode(payload.removeprefix(MIGRATION_PREFIX))
        except msgspec.DecodeError:
            raise RequestDeclined("malformed") from None
        files, status = self._files, self._status
        if status is not None:
            self._addresses.on_message(peer)
        if isinstance(request, _GetStatus):
            return msgspec.msgpack.encode(status or _final_status(stored, has_state))
        if files is None or status is None or status.copy is None or status.copy.id != request.copy_id:
            raise RequestDeclined("unknown")
        try:
            chunk: bytes = await deferToThreadPool(
                self._reactor, self._pool, files.read, status.copy, request.offset, CHUNK_BYTES
            )
        except OSError:
            raise RequestDeclined("disk") from None
        return chunk


def _final_status(stored: StoredLog, has_state: bool) -> Status:
    """
    Return the status of a node on which no takeover is running.

    :raises RequestDeclined: the node has no proof that a copy was chosen.
    """
    if (status := stored_status(stored)) is not None and status.chosen is not None:
        return status
    if has_state:
        return Status(stored.identity.node_id, stored.identity.disk_id, chosen=UNKNOWN_COPY)
    raise RequestDeclined("unknown")
