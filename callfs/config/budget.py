"""
The memory budget of a node, and its division among the processes and their work.

The processes and the password hashes have fixed costs. The rest is halved between the thumbnail decoders and the
transfers. Each process gets an equal part of the transfers' half, so that no transfer has to ask another process.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from callfs.config.rules import SERVER_STORE_TYPES
from callfs.config.schema import AUTO, GIB, MIB, Config
from callfs.runtime.quantities import size_text

MAX_AUTO_WORKERS = 8
_BUDGET_PER_WORKER_BYTES = 384 * MIB

_MAIN_PROCESS_BYTES = 96 * MIB
_WORKER_BYTES = 40 * MIB
_PASSWORD_HASH_BYTES = 64 * MIB
_TWO_HASHES_FROM_BYTES = GIB

_MAX_DECODERS = 4
_MIN_DECODER_BYTES = 64 * MIB
_AMPLE_DECODER_BYTES = 640 * MIB
"""Enough for a HEIC image of 48 megapixels. A node adds no decoder that would leave the others less."""
MAX_DECODER_BYTES = GIB

_MIN_TRANSFER_BYTES = 24 * MIB
_INITIAL_PART_BYTES = 24 * MIB
_MIN_INITIAL_PART_BYTES = 12 * MIB

_CACHE_INDEX_SHARE = 16
_CACHE_ENTRY_BYTES = 500
"""The memory for one file of the read cache: its entry, ghost and source, and its part of the jobs' lists."""
_MIN_CACHE_FILE_BYTES = 4096
_CACHE_BUFFER_SHARE = 6
_MAX_CACHE_BUFFER_BYTES = 32 * MIB

_MAX_MAIN_CONNECTIONS = 64
_MAX_TRANSFER_COST_BYTES = 11 * MIB // 2
"""The largest reservation of one transfer."""

_MAX_SUSPENDED_DOWNLOAD_BYTES = 400 * 1024
"""The worst case: two TLS connections, to the client and to another node, with the data in their kernel buffers."""


@dataclass(frozen=True, kw_only=True)
class Budget:
    """
    The limits that follow from a node's memory and cores.

    :param needed_bytes: the sum of the fixed costs and the smallest shares. It can exceed ``total_bytes``.
    :param workers: the number of processes that serve clients. With ``auto``, they start when they are needed.
    :param main_connections: the number of connections that the main process may serve until then. If each begins a
        transfer at the same moment, none has to wait for memory.
    :param password_hashes: the number of concurrent password hashes. Only the main process computes any.
    :param decoder_bytes: the memory limit of each thumbnail decoder.
    :param transfer_bytes: each process's memory for transfers, apart from ``part_bytes``.
    :param part_bytes: each process's memory for the parts of uploads to the bucket.
    :param initial_part_bytes: the portion of that which is available to senders that have not proved to be fast.
    :param suspended_downloads: the number of paused downloads that each process may hold without their buffers.
    :param cache_files: the number of files that the read cache may have, each of which takes memory.
    :param cache_buffer_bytes: each process's memory for blocks on their way into the read cache.
    """

    total_bytes: int
    needed_bytes: int
    workers: int
    main_connections: int
    password_hashes: int
    decoders: int
    decoder_bytes: int
    transfer_bytes: int
    part_bytes: int
    initial_part_bytes: int
    suspended_downloads: int
    cache_files: int
    cache_buffer_bytes: int


def divide(config: Config, cores: int, usable_bytes: int) -> Budget:
    """
    Return the budget of a node.

    :param usable_bytes: the memory to divide, unless ``limits.memory`` is set.
    """
    total = usable_bytes if config.limits.memory == AUTO else int(config.limits.memory)
    workers = _worker_count(config, min(cores, total // _BUDGET_PER_WORKER_BYTES))
    children = config.child_process_count(workers)
    hashes = 2 if total >= _TWO_HASHES_FROM_BYTES else 1
    processes = _MAIN_PROCESS_BYTES + children * _WORKER_BYTES
    cache_files = _cache_files(config, total)
    fixed = processes + hashes * _PASSWORD_HASH_BYTES + cache_files * _CACHE_ENTRY_BYTES
    needed = fixed + (children + 1) * _MIN_TRANSFER_BYTES
    rest = total - fixed

    decoders = max(1, min(cores // 2, _MAX_DECODERS, rest // 2 // _AMPLE_DECODER_BYTES))
    decoder_bytes = max(_MIN_DECODER_BYTES, min(rest // 2 // decoders, MAX_DECODER_BYTES))
    if config.thumbnails.enabled:
        rest -= decoders * decoder_bytes
        needed += _MIN_DECODER_BYTES

    per_process = max(_MIN_TRANSFER_BYTES, rest // (children + 1))
    part_bytes = 0 if config.backend.s3_bucket_name is None else per_process // 3
    initial_part_bytes = part_bytes
    if config.limits.memory == AUTO:  # the machine's memory may be meant for other programs too
        initial_part_bytes = min(part_bytes, max(_INITIAL_PART_BYTES // workers, _MIN_INITIAL_PART_BYTES))
    cache_bytes = min(per_process // _CACHE_BUFFER_SHARE, _MAX_CACHE_BUFFER_BYTES) if cache_files else 0
    transfer_bytes = per_process - part_bytes - cache_bytes
    # One client gets three quarters of the memory for transfers.
    main_connections = min(_MAX_MAIN_CONNECTIONS, transfer_bytes * 3 // 4 // _MAX_TRANSFER_COST_BYTES)
    return Budget(
        total_bytes=total,
        needed_bytes=needed,
        workers=workers,
        main_connections=main_connections,
        password_hashes=hashes,
        decoders=decoders,
        decoder_bytes=decoder_bytes,
        transfer_bytes=transfer_bytes,
        part_bytes=part_bytes,
        initial_part_bytes=initial_part_bytes,
        suspended_downloads=max(0, total - processes) // (children + 1) // _MAX_SUSPENDED_DOWNLOAD_BYTES,
        cache_files=cache_files,
        cache_buffer_bytes=cache_bytes,
    )


def _cache_files(config: Config, total_bytes: int) -> int:
    if config.backend.s3_cache_path is None:
        return 0
    affordable = total_bytes // _CACHE_INDEX_SHARE // _CACHE_ENTRY_BYTES
    return max(1, min(config.backend.s3_cache_size // _MIN_CACHE_FILE_BYTES, affordable))


def budget_doubts(config: Config, budget: Budget, limit_bytes: int) -> Iterator[str]:
    """
    Yield a warning for each reason why a node cannot keep to its budget.

    :param limit_bytes: the memory of the machine, or the limit of the node's cgroup.
    """
    total, needed = size_text(budget.total_bytes), size_text(budget.needed_bytes)
    if budget.total_bytes > limit_bytes:
        yield (
            f"limits.memory: {total} is more than the {size_text(limit_bytes)} that this machine or its cgroup "
            "provides, so the node may be killed under load: lower it, or set it to auto"
        )
    if budget.needed_bytes <= budget.total_bytes:
        return
    if budget.workers > 1:
        yield (
            f"server.workers: {budget.workers} workers need at least {needed} under load, but the memory budget "
            f"(limits.memory) is {total}: use fewer workers, set it to auto, or provide more memory"
        )
    else:
        yield f"limits.memory: a node needs at least {needed} under load, but has {total}: provide more memory"


def _worker_count(config: Config, affordable: int) -> int:
    if config.server.workers != AUTO:
        return int(config.server.workers)
    count = max(1, min(affordable, MAX_AUTO_WORKERS))
    if config.metadata_store.type in SERVER_STORE_TYPES:
        others = config.child_process_count(count) - count + 1
        count = min(count, config.metadata_store.pool_size - others)
    return max(1, count)
