"""Sharing of a PostgreSQL or Redis metadata store among a node's processes, each of which is a client of it."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

from callfs.config.schema import Config
from callfs.metadata.interfaces import IMetadataStore


@dataclass(frozen=True)
class StoreShare:
    """
    The information that a worker needs to use the store.

    :param connections: the maximum number of connections that the worker may open.
    :param opened: the state that the main process found on opening the store. See the store's class.
    """

    connections: int
    opened: Any


class ConnectionBudget:
    """
    The division of a node's metadata store connections among its processes.

    :param count: ``metadata_store.pool_size``.
    :param workers: the number of workers. The main process gets a share of its own in addition.
    """

    def __init__(self, count: int, workers: int) -> None:
        self.main_share = max(1, count // (workers + 1))
        each, remainder = divmod(count - self.main_share, workers)
        self._free = [each + (number < remainder) for number in range(workers)]

    def allocate(self, store: IMetadataStore) -> StoreShare:
        """Allocate a share to a new worker."""
        return StoreShare(self._free.pop(0), getattr(store, "opened", None))

    def release(self, share: StoreShare) -> None:
        """Release the share of a worker that has exited."""
        self._free.insert(0, share.connections)


def with_connections(config: Config, count: int) -> Config:
    """Return the configuration for a process that may open ``count`` connections to the store."""
    return replace(config, metadata_store=replace(config.metadata_store, pool_size=count))


def uses_database_server(config: Config) -> bool:
    """Return whether the store is on a database server, which each process reads from and writes to directly."""
    return not config.raft_metadata and config.metadata_store.type in ("postgres", "redis")
