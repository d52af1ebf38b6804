"""The metadata store that is replicated among the nodes of a cluster with Raft."""

import sqlite3
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.cluster.interfaces import Applied
from callfs.errors import InsufficientStorage, MetadataUnavailable, PermissionDenied
from callfs.metadata.commands import (
    Command,
    Purged,
    TakeApart,
)
from callfs.metadata.export_format import Record
from callfs.metadata.interfaces import (
    SWITCHED_TO_RAFT_ADVICE,
    IMetadataStore,
    StoredChain,
    UnfinishedImport,
    WrongStore,
)
from callfs.metadata.raft.codec import decode_outcome, encode_command
from callfs.metadata.raft.execute import METADATA
from callfs.metadata.reads import StoreReads
from callfs.metadata.sql.statements import ANY_CHILD
from callfs.metadata.sqlite import queries
from callfs.metadata.sqlite.disk import free_page_bytes
from callfs.metadata.sqlite.readers import Readers
from callfs.metadata.sqlite.rows import REMOVED
from callfs.metadata.sqlite.transaction import Transaction
from callfs.model import Inode, Principal
from callfs.runtime.deferreds import returns_deferred


class Replicator(Protocol):
    """The subset of :class:`callfs.cluster.interfaces.IReplicator` that the store needs."""

    def propose(self, command: bytes, needs_space: bool = False) -> Deferred[Applied]:
        """Propose a command to be applied on all nodes."""

    def read_barrier(self) -> Deferred[int]:
        """Fire when this node's copy contains everything that was acknowledged before the call."""


class LocalState(Protocol):
    """This node's copy of the state; see :class:`callfs.metadata.raft.state_machine.MetadataState`."""

    @property
    def readers(self) -> Readers | None:
        """The readers for the current state, or ``None`` while a snapshot is being installed."""

    def wait_for_readers(self) -> Deferred[Readers]:
        """Fire with :attr:`readers` once they are available."""


@implementer(IMetadataStore)
class ReplicatedStore(StoreReads):
    """
    The metadata store of a cluster node.

    Commands go through the Raft log. A read first obtains the commit index, waits until this node's copy has caught
    up with it, and then queries that copy. It therefore sees every change that any node acknowledged before the
    read began.

    :param replicator: the cluster. The caller starts and stops it.
    :param state: this node's copy, which the replicator opens and closes.
    """

    queries = queries

    def __init__(self, replicator: Replicator, state: LocalState) -> None:
        self.store_id = ""
        self.was_empty = False
        self._replicator = replicator
        self._state = state
        self._open = False

    @returns_deferred
    async def open(self, importing: bool = False, expected_id: str | None = None) -> None:
        """
        Open the store once the cluster responds.

        :param importing: also open a store that has an unfinished import.
        :param expected_id: the ID that the cluster's store must have.
        :raises callfs.metadata.interfaces.WrongStore: the store has a different ID.
        :raises callfs.metadata.interfaces.UnfinishedImport: the store has an unfinished import and ``importing`` is
            false.
        :raises callfs.errors.MetadataUnavailable: this node has not joined a cluster yet, or the cluster has no
            leader.
        """
        readers = await self._synced_readers()
        self.store_id = await readers.inline(store_id)
        self.was_empty = await readers.threaded(queries.is_empty)
        if not importing and await readers.inline(queries.unfinished_import) is not None:
            raise UnfinishedImport
        if expected_id is not None and self.store_id != expected_id:
            advice = (
                f"{SWITCHED_TO_RAFT_ADVICE}. Otherwise correct raft.data_dir, or restore the cluster from a backup"
            )
            raise WrongStore(expected_id, self.store_id, advice)
        self._open = True

    @returns_deferred
    async def close(self) -> None:
        """Reject further calls. Operations in flight end when the replicator stops."""
        self._open = False

    @returns_deferred
    async def check(self) -> None:
        """
        Check that a quorum responds.

        :raises callfs.errors.MetadataUnavailable: no quorum is available.
        """
        await self._synced_readers()

    def apply[R](self, command: Command[R]) -> Deferred[R]:
        """
        Apply a command. It is durable on a quorum when the Deferred fires. A canceled command may still be applied.
        """
        if not self._open:
            return fail(_not_open())
        if isinstance(command, TakeApart):
            # Every node submits this periodically, usually with nothing to purge. Avoid replicating those no-ops.
            return self._inline(_has_removed_trees).addCallback(
                lambda has_removed: self._propose(command) if has_removed else Purged(0)
            )
        return self._propose(command)

    def _propose[R](self, command: Command[R]) -> Deferred[R]:
        proposed = self._replicator.propose(METADATA + encode_command(command), needs_space=command.needs_space)

        def decode(applied: Applied) -> R:
            result: R = decode_outcome(command, applied.result)
            return result

        return proposed.addCallback(decode).addErrback(self._prefer_permission_error, command)

    def _prefer_permission_error[R](self, failure: Failure, command: Command[R]) -> Deferred[R]:
        """Check the permissions of a command that a full disk has kept from being decided."""
        failure.trap(InsufficientStorage)

        def check(readers: Readers) -> Deferred[PermissionDenied | None]:
            return readers.threaded(_permission_error, command)

        async def refuse() -> R:
            # A full node may be unable to catch up, so only a denial waits for a read barrier to confirm it.
            if await self._read_with_retry(check) and (denied := await self._read(check)):
                raise denied
            failure.raiseException()

        return Deferred.fromCoroutine(refuse())

    def get_likely_chain(self, path: str, with_content: bool) -> Deferred[StoredChain]:
        """Return the existing inodes along a path that probably exists."""
        return self._inline(queries.get_likely_chain, path, with_content)

    def _get_visible(self, path: str, principal: Principal) -> Deferred[Inode | None]:
        return self._inline(queries.get_visible, path, principal)

    def free_page_bytes(self) -> Deferred[int]:
        """Return the reusable space in this node's database."""
        return self._inline(free_page_bytes)

    def export(self, consume: Callable[[Sequence[Record]], None]) -> Deferred[None]:
        """Pass all records from one consistent view to ``consume``, on a pool thread."""
        return self._export(consume)

    async def _synced_readers(self) -> Readers:
        """Return the readers once this node's copy contains everything that was acknowledged before the call."""
        await self._replicator.read_barrier()
        return self._state.readers or await self._state.wait_for_readers()

    @returns_deferred
    async def _export(self, consume: Callable[[Sequence[Record]], None]) -> None:
        self._check_open()
        readers = await self._synced_readers()
        await readers.threaded(queries.export, consume, limited=False)

    def _check_open(self) -> None:
        if not self._open:
            raise _not_open()

    def _inline[R](self, query: Callable[..., R], *args: Any) -> Deferred[R]:
        if not self._open:
            return fail(_not_open())
        return self._replicator.read_barrier().addCallback(self._run_inline, query, args)

    def _run_inline[R](self, _index: int, query: Callable[..., R], args: tuple[Any, ...]) -> R | Deferred[R]:
        """Run a short query. This hot path avoids a coroutine, which would cost as much as the query."""
        readers = self._state.readers
        if readers is not None and not readers.may_wait_for_disk():
            # The error may be transient. If it is not, the retry below translates it.
            with suppress(sqlite3.Error, MetadataUnavailable):
                return readers.run_sync(query, *args)
        return self._read_with_retry(lambda readers: readers.inline(query, *args))

    def _threaded[R](self, query: Callable[..., R], *args: Any, limited: bool = True) -> Deferred[R]:
        return self._read(lambda readers: readers.threaded(query, *args, limited=limited))

    def _page[R](self, limit: int, query: Callable[..., Sequence[R]], *args: Any) -> Deferred[Sequence[R]]:
        return self._read(lambda readers: readers.page(limit, query, *args))

    def _read[R](self, read: Callable[[Readers], Deferred[R]]) -> Deferred[R]:
        if not self._open:
            return fail(_not_open())
        return self._replicator.read_barrier().addCallback(lambda _: self._read_with_retry(read))

    @returns_deferred
    async def _read_with_retry[R](self, read: Callable[[Readers], Deferred[R]]) -> R:
        """Query this node's copy, and retry if a snapshot replaces it in the meantime."""
        readers = self._state.readers or await self._state.wait_for_readers()
        while True:
            try:
                return await read(readers)
            except MetadataUnavailable:
                if readers is self._state.readers:
                    raise
            readers = await self._state.wait_for_readers()


class RecentStore(ReplicatedStore):
    """
    A view of a store for background jobs that poll. Its reads do not wake the other nodes of an idle cluster.

    A read sees this node's own changes, and never goes back in time, but it may miss the changes that other nodes
    made in the last few seconds. It must not serve requests, or decide what is deleted. See
    :attr:`callfs.storage.context.StorageContext.recent`.

    :param barrier: replaces the replicator's read barrier.
    """

    def __init__(self, store: ReplicatedStore, barrier: Callable[[], Deferred[int]]) -> None:
        self._store = store
        self._barrier = barrier
        self._results: dict[tuple[Any, ...], Any] = {}
        """The results of the queries that needed a thread, as of the log index ``_results_index``."""
        self._results_index = 0

    def __getattr__(self, name: str) -> Any:
        """Share the state of the store, including what it learns when it is opened."""
        return getattr(self._store, name)

    def apply[R](self, command: Command[R]) -> Deferred[R]:
        """Apply a command to the store."""
        return self._store.apply(command)

    def _inline[R](self, query: Callable[..., R], *args: Any) -> Deferred[R]:
        if not self._open:
            return fail(_not_open())
        return self._barrier().addCallback(self._run_inline, query, args)

    def record_groups(self, prefix: str) -> Deferred[Sequence[str]]:
        """Return the groups of the keys that start with ``prefix``."""
        return self._remembered(("groups", prefix), partial(super().record_groups, prefix))

    @returns_deferred
    async def _remembered[R](self, key: tuple[Any, ...], read: Callable[[], Deferred[Sequence[R]]]) -> Sequence[R]:
        """Repeat a query only if the state has changed."""
        self._check_open()
        if (index := await self._barrier()) != self._results_index:
            self._results, self._results_index = {}, index
        if key not in (results := self._results):
            results[key] = tuple(await read())
        return list(results[key])

    def _read[R](self, read: Callable[[Readers], Deferred[R]]) -> Deferred[R]:
        if not self._open:
            return fail(_not_open())
        return self._barrier().addCallback(lambda _: self._read_with_retry(read))


def _not_open() -> MetadataUnavailable:
    return MetadataUnavailable("the metadata store isn't open")


def _permission_error(connection: Any, command: Command[Any]) -> PermissionDenied | None:
    with queries.snapshot(connection):
        return Transaction(connection).permission_error(command)


def _has_removed_trees(connection: Any) -> bool:
    return bool(connection.execute(ANY_CHILD, (REMOVED,)).fetchall())


def store_id(connection: Any) -> str:
    """Read the store's ID."""
    return str(connection.execute("SELECT id FROM store").fetchall()[0][0])
