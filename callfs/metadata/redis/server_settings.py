"""
Checks the Redis server settings that determine whether acknowledged writes are durable.

For example, ``appendfsync everysec`` can lose a second of changes. The daemon can read the settings, and warn about
them, only if its user may run ``CONFIG``.
"""

from collections.abc import Mapping

from twisted.logger import Logger

from callfs.metadata.interfaces import StoreUnusable
from callfs.redis.errors import RedisFault, Refused
from callfs.redis.pool import RedisPool

_MIN_SERVER_VERSION = (5, 0)

_DURABLE = {"appendonly": "yes", "appendfsync": "always", "no-appendfsync-on-rewrite": "no"}
"""The required value of each setting, in the order in which the settings must be changed."""

_UNKNOWN = "unknown"

# With appendonly on, Redis ignores dump.rdb. It starts empty if there is no append-only file yet.
_RESTART_WARNING = (
    "Don't write 'appendonly yes' into redis.conf and restart: Redis would start without its data, and then "
    "overwrite dump.rdb"
)

LOST_DATA_ADVICE = (
    "Has Redis lost its data? It starts empty if 'appendonly yes' was written into redis.conf. The data is still "
    "in dump.rdb, but the next normal shutdown overwrites that file. To recover: copy dump.rdb, set 'appendonly "
    "no' in redis.conf again, run redis-cli SHUTDOWN NOSAVE, and start Redis."
)
"""Advice for the case that a node has files but the server is empty."""

SENTINEL_MESSAGE = (
    "metadata_store.redis_addr is the address of a Redis Sentinel, which CallFS does not support: set it to the "
    "Redis server itself, or use PostgreSQL if the store must fail over"
)

_log = Logger()


async def check_server(pool: RedisPool, deadline: float) -> None:
    """
    Reject a Sentinel, and a server that is too old or evicts arbitrary keys when its memory is full.

    :raises StoreUnusable: the server is unsuitable. The message gives the reason.
    :raises callfs.redis.errors.RedisFault: the server could not be queried.
    """
    info = await _server_info(pool, deadline)
    if "sentinel_masters" in info:
        raise StoreUnusable(SENTINEL_MESSAGE)
    _check_version(info.get("redis_version", ""))
    _check_eviction(_eviction_policy(info))


async def eviction_policy(pool: RedisPool, deadline: float) -> str | None:
    """Return the policy by which the server evicts keys, or ``None`` if it never does."""
    return _eviction_policy(await _server_info(pool, deadline))


def _eviction_policy(info: Mapping[str, str]) -> str | None:
    policy = info.get("maxmemory_policy", "noeviction")
    return None if policy == "noeviction" or info.get("maxmemory", "0") == "0" else policy


async def memory_usage(pool: RedisPool, deadline: float) -> tuple[int, int]:
    """Return the bytes that count toward ``maxmemory``, and that limit, which is 0 if there is none."""
    info = await _server_info(pool, deadline)
    used = int(info.get("used_memory", 0)) - int(info.get("mem_not_counted_for_evict", 0))
    return used, int(info.get("maxmemory", 0))


async def _server_info(pool: RedisPool, deadline: float) -> Mapping[str, str]:
    """
    Return the fields of ``INFO``, which is available even where ``CONFIG`` is not, as on most managed servers.
    """
    reply: bytes = await pool.send_request("INFO", deadline=deadline)
    lines = (line.partition(":") for line in reply.decode("utf-8", "replace").splitlines())
    return {name: value for name, colon, value in lines if colon}


def _check_version(version: str) -> None:
    numbers = version.split(".")[:2]
    if all(number.isdigit() for number in numbers) and tuple(map(int, numbers)) < _MIN_SERVER_VERSION:
        raise StoreUnusable(
            f"Redis {_MIN_SERVER_VERSION[0]}.{_MIN_SERVER_VERSION[1]} or newer is needed for metadata"
        )


def _check_eviction(policy: str | None) -> None:
    """Check the eviction policy, because evicting keys would lose files."""
    if policy is None:
        return
    if policy.startswith("allkeys"):
        raise StoreUnusable(
            f"the Redis server evicts arbitrary keys when its memory is full (maxmemory-policy {policy}), which "
            "would lose files: run redis-cli CONFIG SET maxmemory-policy noeviction, then redis-cli CONFIG "
            "REWRITE"
        )
    _log.warn(
        "Redis evicts keys with a TTL when its memory is full (maxmemory-policy {policy}), including the keys "
        "that record whether a change was applied if its response is lost: run redis-cli CONFIG SET "
        "maxmemory-policy noeviction, then redis-cli CONFIG REWRITE",
        event="redis_eviction",
        policy=policy,
    )


async def warn_of_weak_persistence(pool: RedisPool) -> None:
    """Warn if a server crash can lose acknowledged changes, and explain how to fix that."""
    try:
        found = {name: await _setting(pool, name) for name in _DURABLE}
        if found["appendonly"] == _UNKNOWN:
            enabled = (await _server_info(pool, pool.deadline())).get("aof_enabled")
            found["appendonly"] = {"0": "no", "1": "yes"}.get(enabled or "", _UNKNOWN)
    except RedisFault:
        found = dict.fromkeys(_DURABLE, _UNKNOWN)
    weak = [name for name, value in found.items() if value not in (_DURABLE[name], _UNKNOWN)]
    if weak:
        _log.warn(
            "Redis can lose acknowledged changes in a crash: it has {settings}. Change the running server: "
            "{commands}. {never}",
            event="redis_persistence_weak",
            settings=", ".join(f"{name} {found[name]}" for name in weak),
            commands=_commands([name for name in _DURABLE if found[name] != _DURABLE[name]]),
            never=_RESTART_WARNING,
            appendonly=found["appendonly"],
            appendfsync=found["appendfsync"],
        )
    elif _UNKNOWN in found.values():
        _log.warn(
            "cannot determine whether acknowledged changes survive a Redis crash, because CONFIG GET isn't "
            "allowed: make sure that the server has {settings}. {never}",
            event="redis_persistence_unknown",
            settings=", ".join(f"{name} {value}" for name, value in _DURABLE.items()),
            never=_RESTART_WARNING,
        )


async def _setting(pool: RedisPool, name: str) -> str:
    try:
        reply = await pool.send_request("CONFIG", "GET", name, deadline=pool.deadline())
    except Refused:
        return _UNKNOWN
    return reply[1].decode() if len(reply) == 2 else _UNKNOWN


def _commands(names: list[str]) -> str:
    """Return the commands that change these settings without losing data."""
    steps = []
    for name in names:
        steps.append(f"redis-cli CONFIG SET {name} {_DURABLE[name]}")
        if name == "appendonly":
            # The append-only file is complete only after the rewrite finishes.
            steps.append(
                "wait until redis-cli INFO persistence has aof_rewrite_scheduled:0 and aof_rewrite_in_progress:0"
            )
    return ", then ".join([*steps, "redis-cli CONFIG REWRITE"])
