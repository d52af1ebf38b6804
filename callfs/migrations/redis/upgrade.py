"""
Brings a store of any older format to format 8. ``upgrade.lua`` describes the states and performs the steps.

Each step is atomic, and the state between steps survives a crash. Several nodes may take the steps together.
"""

from functools import partial
from importlib.resources import files
from typing import Any, NamedTuple, NoReturn

from callfs import paths
from callfs.formats import FORMAT, check_format
from callfs.ids import TokenBytes
from callfs.metadata.commands import Command, WriteRecords
from callfs.metadata.decisions.effects import Decision
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.interfaces import StoreUnusable
from callfs.metadata.receipts import Receipts
from callfs.metadata.redis.apply import CommandExecutor
from callfs.metadata.redis.lua import assemble
from callfs.metadata.redis.queries import RedisQueries
from callfs.metadata.redis.records import decode_reply, instance_from
from callfs.metadata.upgrade_progress import UpgradeProgress, log_upgraded
from callfs.migrations.redis import paths_to_tree
from callfs.migrations.redis.paths_to_tree import BATCH_SIZE, RunStep
from callfs.migrations.stores.changes import Change, changes
from callfs.migrations.stores.takeover import Takeover
from callfs.redis.connection import Argument
from callfs.redis.errors import RedisFault, Refused
from callfs.redis.pool import RedisPool

_OFFSET = 1
"""From format 4 on, the field ``format`` exceeds the store's format by this much."""
_UPGRADED = "one that a newer CallFS has upgraded"
MARKS: dict[str, Argument] = {
    "format": FORMAT + _OFFSET,
    "fs_id": "one that a newer CallFS has written",
    "store_id": _UPGRADED,
    "id": _UPGRADED,
}
"""
The fields that make all older versions refuse a store, and their scripts fail.

Those versions show the text in place of the store's ID. If they found their own text, they would report damage.
"""
OUT_OF_MEMORY_ADVICE = "an upgrade from CallFS 0.1.0 temporarily needs twice the size of the metadata"

_SCRIPT = assemble(
    "questions", "effects", "tree", ending=(files("callfs.migrations.redis") / "upgrade.lua").read_text("utf-8")
)
_WHAT = "the metadata in Redis"
_MIN_CONNECTION_SECONDS = 2
"""The age that tells a node's connections from those of a waiting node, which last for one attempt."""
_TASK_HEAD_BYTES = 28
"""A task starts with its attempts and two times. Its inode, node and target follow, each with its length."""


class OldStore(NamedTuple):
    """A store whose upgrade has not begun, or has not finished."""

    store_id: str
    import_id: str
    is_fenced: bool
    """Whether older nodes are locked out."""


async def _run_step(pool: RedisPool, key: str, store_id: str, step: str, *args: Argument) -> list[bytes]:
    return decode_reply(await pool.run_idempotent(_SCRIPT, (key,), store_id, step, *args, deadline=pool.deadline()))


async def find_old_store(pool: RedisPool, key: str, read_only: bool) -> OldStore | None:
    """
    Return the store if it needs an upgrade, or ``None`` if it is current or missing.

    :param key: the prefix of all keys.
    :raises StoreUnusable: the store is newer, or it is older and ``read_only`` is set.
    :raises callfs.redis.errors.RedisFault: the server returned an error or did not respond.
    """
    if not (found := await _run_step(pool, key, "", "inspect")):
        return None
    marked, state, store_id, import_id = (part.decode(errors="replace") for part in found)
    if not marked.isdecimal():
        raise StoreUnusable(f"{_WHAT} has the unknown format {marked!r}: use the version of CallFS that wrote it")
    number = int(marked) - _OFFSET
    if number == FORMAT and state == "fenced":
        number -= 1
    check_format(number, _WHAT, StoreUnusable, may_upgrade=not read_only)
    if state == "damaged":
        raise StoreUnusable(f"{_WHAT} is damaged: the store's identity is missing; restore a backup")
    return None if state == "current" else OldStore(store_id, import_id, state == "fenced")


async def upgrade(pool: RedisPool, key: str, old: OldStore, takeover: Takeover, token_bytes: TokenBytes) -> None:
    """
    Upgrade a store, or resume that. From format 3 on, the work does not depend on the number of files.

    The operation timeout applies to each step.

    :raises callfs.errors.UpgradeWaiting: older nodes may be running. Nothing was changed.
    :raises StoreUnusable: the store is damaged.
    :raises callfs.redis.errors.RedisFault: the server returned an error or did not respond.
    """
    run_step = partial(_run_step, pool, key, old.store_id)
    if not old.is_fenced and (parts := await run_step("nodes")):
        nodes = [instance_from(id_.decode(), record) for id_, record in zip(parts[::2], parts[1::2], strict=True)]
        takeover.check(nodes, await _is_in_use(pool))
    marks = [part for field in MARKS.items() for part in field]
    while (state := await run_step("fence", *marks)) != [b"current"]:
        if state != [b"fenced"]:
            await run_step("begin", _UPGRADED)
            await paths_to_tree.convert(run_step, UpgradeProgress(pool.clock.seconds))
            continue
        try:
            while await run_step("clean", BATCH_SIZE) == [b"more"]:
                pass
            queue, nodes_with_tasks = await _read_queue(run_step)
            await _convert_data(pool, key, f"upgrading {old.store_id}", token_bytes, queue)
            await run_step("finish", *nodes_with_tasks)
        except Refused as error:
            # Either another node has finished, or a server that was killed has reverted to an earlier step.
            if error.code != "FOREIGN":
                raise
    log_upgraded()


async def _is_in_use(pool: RedisPool) -> bool:
    """Return whether a node may be connected. The connections could belong to another program."""
    try:
        listed = await pool.send_request("CLIENT", "LIST", deadline=pool.deadline())
    except Refused:
        return True
    for line in listed.decode(errors="replace").splitlines():
        client = dict(field.partition("=")[::2] for field in line.split())
        is_lasting = int(client.get("age", _MIN_CONNECTION_SECONDS)) >= _MIN_CONNECTION_SECONDS
        if is_lasting and client.get("cmd") == "evalsha" and client.get("db") == str(pool.db):
            return True
    return False


async def _read_queue(run_step: RunStep) -> tuple[list[tuple[str, str]], set[bytes]]:
    """Return the inode ID and the target of each task in the replication queue, and the nodes that have tasks."""
    queue, nodes, cursor = [], set(), None
    while cursor != b"0":
        cursor, *parts = await run_step("tasks", cursor or 0, BATCH_SIZE)
        for record in parts[1::2]:
            texts = paths_to_tree.texts(record, _TASK_HEAD_BYTES)
            inode_id, node, target = (next(texts)[0] for _ in range(3))
            queue.append((inode_id.decode(), target.decode()))
            nodes.add(node)
    return queue, nodes


class _ChangeExecutor(CommandExecutor):
    """An executor that applies a change in place of a command."""

    change: Change

    def decide(self, command: Command[Any], facts: Facts) -> Decision:
        return Decision(None, self.change(facts))


def _raise(fault: RedisFault) -> NoReturn:
    raise fault


async def _convert_data(
    pool: RedisPool, key: str, fenced_id: str, token_bytes: TokenBytes, queue: list[tuple[str, str]]
) -> None:
    queries = RedisQueries(pool, key, fenced_id, _raise)
    executor = _ChangeExecutor(pool, key, fenced_id, token_bytes, _raise, Receipts(queries.applied_commands))
    for change in changes((await queries.get_chain(paths.ROOT))[0], queue):
        executor.change = change
        await executor.apply(WriteRecords(at=0, lock="upgrade", writes=()), pool.deadline())
