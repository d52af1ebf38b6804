"""Opens a Redis store, creating or upgrading it if necessary."""

from __future__ import annotations

from callfs.errors import MetadataUnavailable
from callfs.ids import TokenBytes, new_store_id
from callfs.metadata.interfaces import StoreUnusable, UnfinishedImport, WrongStore
from callfs.metadata.redis.lua import OPEN
from callfs.metadata.redis.records import decode_reply, inode_record
from callfs.metadata.redis.server_settings import LOST_DATA_ADVICE, check_server
from callfs.metadata.redis.upgrade import FORMAT, UPGRADED_MARKER, upgrade
from callfs.model import ROOT_INODE
from callfs.redis.errors import RedisFault, Refused
from callfs.redis.pool import RedisPool

_LOCATION_SETTINGS = "metadata_store.redis_addr, redis_db and redis_key_prefix"
_AUTH_ERROR_CODES = frozenset(["NOAUTH", "WRONGPASS", "NOPERM"])


async def open_store(
    pool: RedisPool,
    key: str,
    token_bytes: TokenBytes,
    importing: bool,
    expected_id: str | None = None,
    read_only: bool = False,
) -> tuple[str, bool]:
    """
    Find or create the store.

    :param importing: whether to accept a store with an unfinished import.
    :param expected_id: the ID that the store must have, or ``None`` to accept any store or create one.
    :param read_only: if true, do not create or upgrade the store.
    :return: the store's ID, and whether it contains only the root.
    :raises StoreUnusable: the store cannot be used. The message gives the reason.
    :raises callfs.errors.MetadataUnavailable: the server is unavailable.
    """
    deadline = pool.deadline()
    new_id = "" if read_only or expected_id is not None else new_store_id(token_bytes)
    try:
        await check_server(pool, deadline)
        args = (new_id, FORMAT, UPGRADED_MARKER, inode_record(ROOT_INODE))
        found = decode_reply(await pool.run_idempotent(OPEN, (key,), *args, deadline=deadline))
        if not found:
            if expected_id is not None:
                raise WrongStore(
                    expected_id, None, f"{LOST_DATA_ADVICE} If it hasn't, correct {_LOCATION_SETTINGS}"
                )
            raise StoreUnusable(
                f"there is no metadata store in Redis: correct {_LOCATION_SETTINGS}, or start the daemon once"
            )
        store_id, stored_format, is_empty, import_id, upgrading = found
        if import_id and not importing:
            raise UnfinishedImport
        if expected_id is not None and store_id.decode() != expected_id:
            raise WrongStore(
                expected_id, store_id.decode(), f"Correct {_LOCATION_SETTINGS}, or restore Redis from a backup"
            )
        _check_format(stored_format, read_only and upgrading == b"converting")
        if upgrading and not read_only:
            await upgrade(pool, key, store_id.decode())
    except Refused as error:
        raise _open_error(error) from error
    except RedisFault as fault:
        raise MetadataUnavailable("the Redis server of the metadata store is not responding") from fault
    return store_id.decode(), is_empty == b"1"


def _check_format(stored_format: bytes, needs_upgrade: bool) -> None:
    if not stored_format.isdigit() or int(stored_format) > FORMAT:
        raise StoreUnusable(
            f"the metadata in Redis has format {stored_format.decode()!r}, but this version supports up to "
            f"{FORMAT}: use the version of CallFS that wrote it"
        )
    if needs_upgrade:
        raise StoreUnusable(
            "the metadata in Redis has an older format or is being upgraded: start the daemon once to upgrade it"
        )


def _open_error(error: Refused) -> Exception:
    """Return the exception for an error reply that was received while opening the store."""
    if error.code in _AUTH_ERROR_CODES or "AUTH" in error.text or "invalid password" in error.text:
        return StoreUnusable(
            "the Redis server rejected the credentials: check metadata_store.redis_username and redis_password, "
            f"and that the user may run scripts and access all keys with the prefix ({error.code})"
        )
    if error.code == "DAMAGED":
        return StoreUnusable("the metadata in Redis is damaged: the store's identity is missing; restore a backup")
    if "DB index" in error.text:
        return StoreUnusable("the Redis server has no database with this number: check metadata_store.redis_db")
    if error.code == "OOM":
        return MetadataUnavailable(
            "the memory of the Redis server is full: raise the limit with redis-cli CONFIG SET maxmemory (an "
            "upgrade from CallFS 0.1.0 temporarily needs twice the size of the metadata)"
        )
    if error.is_server_state:
        return MetadataUnavailable(
            f"the Redis server of the metadata store is temporarily rejecting requests ({error.code})"
        )
    return StoreUnusable(f"the Redis server can't be used for metadata: {error.text}")
