"""
Translates the resources that a command locks into PostgreSQL advisory locks.

A path is locked exclusively and its ancestors in shared mode. Commands on different nodes that affect each other
therefore run one after the other, which makes the order of the change feed a valid serial order. Every command also
holds the root, so a command that locks the root runs alone.

All commands take their locks in key order, which rules out deadlocks between them. A hash collision only makes two
unrelated commands wait for each other.
"""

import functools
import hashlib
from collections.abc import Iterable

from callfs import paths

MAX_LOCKED_DEPTH = 32
"""
A deeper path locks its ancestor at this depth instead, because the server's lock table has a fixed size. A change
thus takes up to 33 locks per path, which count toward ``max_locks_per_transaction``.
"""


def lock_calls(store_key: str, resources: Iterable[str]) -> str:
    """
    Return the SQL function calls that take the locks until the transaction ends, separated by commas.

    :param store_key: distinguishes this store from others in the same database.
    """
    exclusive: set[int] = set()
    shared = {_key(store_key, paths.ROOT)}
    for resource in resources:
        names = [*paths.ancestors(resource), resource] if resource.startswith(paths.ROOT) else [resource]
        *ancestors, target = names[: MAX_LOCKED_DEPTH + 1]
        exclusive.add(_key(store_key, target))
        shared.update([_key(store_key, ancestor) for ancestor in ancestors])
    return ", ".join(
        [
            f"pg_advisory_xact_lock({key})" if key in exclusive else f"pg_advisory_xact_lock_shared({key})"
            for key in sorted(exclusive | shared)
        ]
    )


@functools.lru_cache(256)
def _key(store_key: str, resource: str) -> int:
    """Return a resource's lock key, a non-negative ``bigint``. All nodes must compute the same key."""
    return int.from_bytes(hashlib.blake2b(f"{store_key} {resource}".encode(), digest_size=8).digest()) >> 1
