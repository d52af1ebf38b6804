"""
A metadata store in a Redis server that any number of nodes can share.

``callfs.metadata.redis.apply`` describes how commands are decided and applied, and ``lua/common.lua`` describes the
keys and records. All reads and writes go through scripts, each of which sees and leaves a consistent state.
"""

from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from zope.interface import implementer

from callfs.errors import CallFSError, InternalError, MetadataUnavailable
from callfs.ids import TokenBytes, new_store_id
from callfs.metadata.command_scheduler import CommandScheduler
from callfs.metadata.commands import Command
from callfs.metadata.export_format import Record
from callfs.metadata.interfaces import IMetadataStore, StoreUnusable, UnfinishedImport, WrongStore
from callfs.metadata.receipts import Receipts
from callfs.metadata.redis.apply import CommandExecutor
from callfs.metadata.redis.lua import OPEN
from callfs.metadata.redis.queries import RedisQueries
from callfs.metadata.redis.records import decode_reply, inode_record
from callfs.metadata.redis.server_settings import (
    LOST_DATA_ADVICE,
    SENTINEL_MESSAGE,
    check_server,
    eviction_policy,
    memory_usage,
    warn_of_weak_persistence,
)
from callfs.metadata.server_store import ServerStore
from callfs.migrations.redis.upgrade import MARKS, OUT_OF_MEMORY_ADVICE, find_old_store, upgrade
from callfs.migrations.stores.takeover import Takeover
from callfs.model import ROOT_INODE
from callfs.redis.access import RedisAccess, UnusableCAFile
from callfs.redis.errors import RedisFault, Refused, translate_fault
from callfs.redis.pool import RedisPool
from callfs.runtime.deferreds import returns_deferred
from callfs.telemetry.metrics import Metrics

_LOCATION_SETTINGS = "metadata_store.redis_addr, redis_db and redis_key_prefix"
_AUTH_ERROR_CODES = frozenset(["NOAUTH", "WRONGPASS", "NOPERM"])


@implementer(IMetadataStore)
class RedisStore(ServerStore):
    """
    A metadata store in one Redis server.

    :param access: the server's connection settings.
    :param token_bytes: generates command IDs and the ID of a new store.
    :param op_timeout_seconds: the overall timeout for one operation.
    :param pool_size: the number of connections.
    :param db: the Redis database number.
    :param key_prefix: the prefix of all keys. Stores with different prefixes can share a server.
    :param clock: the clock used for timeouts. Defaults to the reactor.
    :param read_only: if true, the store is neither created nor upgraded. Meant for inspection tools.
    :param opened: the store's ID, if another process of this node already has the store open. If given, nothing is
        created or checked, and the server does not have to be reachable yet.
    :param node_id: the node whose daemon opens the store. An upgrade does not wait for its previous process.
    :param observer: the metrics that count faults.
    """

    queries = RedisQueries
    _log = Logger()

    def __init__(
        self,
        access: RedisAccess,
        *,
        reactor: Any,
        token_bytes: TokenBytes,
        op_timeout_seconds: float,
        pool_size: int,
        db: int = 0,
        key_prefix: str = "callfs:",
        clock: IReactorTime | None = None,
        read_only: bool = False,
        opened: str = "",
        node_id: str | None = None,
        observer: Metrics | None = None,
    ) -> None:
        self.store_id = opened
        self.was_empty = False
        self.receipts = Receipts(lambda ids: self._threaded(RedisQueries.applied_commands, ids))
        self._is_shared = bool(opened)
        self._clock = reactor if clock is None else clock
        self._token_bytes = token_bytes
        self._read_only = read_only
        self._takeover = Takeover(self._clock.seconds, node_id)
        self._observer = Metrics() if observer is None else observer
        self._key = key_prefix + "{fs}:"
        self._new_pool: Callable[[], RedisPool] = lambda: RedisPool(
            access,
            reactor=reactor,
            clock=clock,
            size=pool_size,
            op_timeout_seconds=op_timeout_seconds,
            db=db,
            component="metadata",
            observer=self._observer,
        )
        self._pool: RedisPool | None = None
        self._reader: RedisQueries | None = None
        self._commands: CommandExecutor | None = None
        self._scheduler = CommandScheduler()
        self._in_flight: set[Deferred[Any]] = set()
        self._last_fault_code = ""

    @returns_deferred
    async def open(self, importing: bool = False, expected_id: str | None = None) -> None:
        """
        Connect, and find or create the store.

        :param importing: whether to accept a store with an unfinished import.
        :param expected_id: the ID that the store must have. No other store is created, upgraded or used.
        :raises callfs.metadata.interfaces.StoreUnusable: the store cannot be used, for the reason in the message.
            No resources remain open.
        :raises callfs.errors.MetadataUnavailable: the server is unreachable. The call may be retried.
        :raises callfs.errors.UpgradeWaiting: other nodes must stop before the store can be upgraded.
        """
        try:
            pool = self._new_pool()
        except UnusableCAFile as error:
            raise StoreUnusable(f"metadata_store.redis_ca_file can't be used: {error}") from error
        pool.start()
        try:
            if not self._is_shared:
                self.store_id, self.was_empty = await open_store(
                    pool, self._key, self._token_bytes, self._takeover, importing, expected_id, self._read_only
                )
                await warn_of_weak_persistence(pool)
        except BaseException:
            await pool.stop()
            raise
        self._pool = pool
        self._reader = RedisQueries(pool, self._key, self.store_id, self._report_fault)
        self._commands = CommandExecutor(
            pool, self._key, self.store_id, self._token_bytes, self._report_fault, self.receipts
        )

    @property
    def opened(self) -> str:
        """The information that another process of this node needs to use the same store."""
        return self.store_id

    @returns_deferred
    async def close(self) -> None:
        """Wait for in-flight commands, then disconnect."""
        self._commands = None
        if self._in_flight:
            await DeferredList([_when_done(each) for each in self._in_flight])
        pool, self._pool, self._reader = self._pool, None, None
        if pool is not None:
            await pool.stop()

    @returns_deferred
    async def apply[R](self, command: Command[R]) -> R:
        """
        Apply a command. The change is stored when the Deferred fires.

        Conflicting commands from this node are applied in submission order (see
        ``callfs.metadata.command_scheduler``).
        A canceled command may still have been applied.
        """
        commands, pool = self._commands, self._pool
        if commands is None or pool is None:
            raise MetadataUnavailable("the metadata store isn't open")
        deadline = pool.deadline()
        ticket = self._scheduler.enter(command.locks())
        done: Deferred[None] = Deferred()
        self._in_flight.add(done)
        try:
            await ticket.granted
            result: R = await commands.apply(command, deadline)
            self._last_fault_code = ""
            return result
        finally:
            self._scheduler.leave(ticket)
            self._in_flight.discard(done)
            done.callback(None)

    @property
    def connections_opened(self) -> int:
        """See :class:`ServerStore`."""
        return 0 if self._pool is None else self._pool.connections_opened

    def check(self) -> Deferred[None]:
        """Check that the server responds and holds this store."""
        return self._threaded(RedisQueries.check)

    def memory_usage(self) -> Deferred[tuple[int, int]]:
        """Return the bytes that the server uses, and its limit, which is 0 if there is none."""
        return self._ask_server(memory_usage)

    def eviction_policy(self) -> Deferred[str | None]:
        """Return the policy by which the server evicts keys, or ``None`` if it never does."""
        return self._ask_server(eviction_policy)

    @returns_deferred
    async def _ask_server[R](self, question: Callable[[RedisPool, float], Coroutine[Any, Any, R]]) -> R:
        if self._pool is None:
            raise MetadataUnavailable("the metadata store isn't open")
        try:
            return await question(self._pool, self._pool.deadline())
        except RedisFault as fault:
            raise translate_fault(fault) from fault

    def export(self, consume: Callable[[Sequence[Record]], None]) -> Deferred[None]:
        """
        Export all records, failing if the store changes meanwhile. ``consume`` is called on the reactor thread.
        """
        return self._threaded(RedisQueries.export, consume)

    @returns_deferred
    async def _threaded[R](
        self, query: Callable[..., Coroutine[Any, Any, R]], *args: Any, limited: bool = True
    ) -> R:
        """Run a query. The operation timeout applies to each script call."""
        if self._reader is None:
            raise MetadataUnavailable("the metadata store isn't open")
        result = await query(self._reader, *args)
        self._last_fault_code = ""
        return result

    def _report_fault(self, fault: RedisFault) -> CallFSError:
        """Report a fault that changed nothing, and return the error for the caller."""
        error = translate_fault(fault)
        kind = fault.code if isinstance(fault, Refused) else "timeout"
        self._observer.error("metadata", kind)
        if isinstance(error, InternalError):
            self._log.critical("a script of the metadata store FAILED: {text}", text=str(fault), code=kind)
        elif kind == self._last_fault_code:
            return error  # already logged, and no request has succeeded since
        elif kind == "FOREIGN":
            self._log.critical(
                "the store's data are GONE from the Redis server. {advice}", advice=LOST_DATA_ADVICE, code=kind
            )
        elif isinstance(fault, Refused):
            self._log.error("the Redis server is rejecting metadata operations: {text}", text=str(fault), code=kind)
        self._last_fault_code = kind
        return error


def _when_done(deferred: Deferred[Any]) -> Deferred[Any]:
    """Return a new Deferred that fires with the result of ``deferred``."""
    done: Deferred[Any] = Deferred()
    deferred.addBoth(done.callback)
    return done


async def open_store(
    pool: RedisPool,
    key: str,
    token_bytes: TokenBytes,
    takeover: Takeover,
    importing: bool,
    expected_id: str | None = None,
    read_only: bool = False,
) -> tuple[str, bool]:
    """
    Find, create or upgrade the store.

    :param takeover: decides whether the store may be upgraded yet.
    :param importing: whether to accept a store with an unfinished import.
    :param expected_id: the ID that the store must have, or ``None`` to accept any store or create one.
    :param read_only: if true, do not create or upgrade the store.
    :return: the store's ID, and whether it contains only the root.
    :raises StoreUnusable: the store cannot be used. The message gives the reason.
    :raises callfs.errors.MetadataUnavailable: the server is unavailable.
    """
    new_id = "" if read_only or expected_id is not None else new_store_id(token_bytes)
    try:
        await check_server(pool, pool.deadline())
        if (outdated := await find_old_store(pool, key, read_only)) is not None:
            _check_identity(outdated.store_id, outdated.import_id, importing, expected_id)
            await upgrade(pool, key, outdated, takeover, token_bytes)
        args = (new_id, inode_record(ROOT_INODE), *(part for field in MARKS.items() for part in field))
        found = decode_reply(await pool.run_idempotent(OPEN, (key,), *args, deadline=pool.deadline()))
        if not found:
            if expected_id is not None:
                raise WrongStore(
                    expected_id, None, f"{LOST_DATA_ADVICE} If it hasn't, correct {_LOCATION_SETTINGS}"
                )
            raise StoreUnusable(
                f"there is no metadata store in Redis: correct {_LOCATION_SETTINGS}, or start the daemon once"
            )
    except Refused as error:
        takeover.note_outage()
        raise _open_error(error) from error
    except RedisFault as fault:
        takeover.note_outage()
        raise MetadataUnavailable("the Redis server of the metadata store is not responding") from fault
    store_id, is_empty, import_id = (part.decode() for part in found)
    _check_identity(store_id, import_id, importing, expected_id)
    return store_id, is_empty == "1"


def _check_identity(store_id: str, import_id: str, importing: bool, expected_id: str | None) -> None:
    if import_id and not importing:
        raise UnfinishedImport
    if expected_id is not None and store_id != expected_id:
        raise WrongStore(expected_id, store_id, f"Correct {_LOCATION_SETTINGS}, or restore Redis from a backup")


def _open_error(error: Refused) -> Exception:
    """Return the exception for an error reply that was received while opening the store."""
    if error.code in _AUTH_ERROR_CODES or "AUTH" in error.text or "invalid password" in error.text:
        return StoreUnusable(
            "the Redis server rejected the credentials: check metadata_store.redis_username and redis_password, "
            f"and that the user may run scripts and access all keys with the prefix ({error.code})"
        )
    if error.code == "DAMAGED":
        return StoreUnusable("the metadata in Redis is damaged: the store's identity is missing; restore a backup")
    if "unknown command" in error.text and "SELECT" in error.text:  # it precedes the check of the server
        return StoreUnusable(SENTINEL_MESSAGE)
    if "DB index" in error.text:
        return StoreUnusable("the Redis server has no database with this number: check metadata_store.redis_db")
    if error.code == "OOM":
        return MetadataUnavailable(
            "the memory of the Redis server is full: raise the limit with redis-cli CONFIG SET maxmemory "
            f"({OUT_OF_MEMORY_ADVICE})"
        )
    if error.is_server_state:
        return MetadataUnavailable(
            f"the Redis server of the metadata store is temporarily rejecting requests ({error.code})"
        )
    return StoreUnusable(f"the Redis server can't be used for metadata: {error.text}")
