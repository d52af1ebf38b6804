"""Registration of a node in the metadata store, where other nodes discover it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger

from callfs.backends.localfs.identity import Identity
from callfs.backends.localfs.root import RootUnusable
from callfs.daemon.node import Node
from callfs.daemon.process import wall_clock
from callfs.errors import InsufficientStorage
from callfs.fs.maintenance.heartbeat import Heartbeat

_log = Logger()


async def register(
    node: Node, url: str, identity: Identity | None, reactor: Any, *, displaced: Callable[[str], None]
) -> Heartbeat:
    """
    Register a node and start its heartbeat.

    :param url: the URL at which other nodes reach this one.
    :param identity: the identity of its data directory, if it has one.
    :param displaced: called if another node takes over this node's registration.
    :raises callfs.errors.StartupError: another node holds this node's registration.
    """

    async def has_root() -> bool:
        if node.disk is None:
            return True
        try:
            return bool(await deferToThreadPool(reactor, node.pools.queries, node.disk.root.identity) == identity)
        except RootUnusable:
            return False

    heartbeat = Heartbeat(
        metadata=node.store,
        instance_id=node.instance_id,
        root_id=None if identity is None else identity.root_id,
        api_endpoint=url,
        now=wall_clock,
        clock=reactor,
        metrics=node.metrics,
        on_displaced=displaced,
        has_data_directory=has_root,
    )
    try:
        await heartbeat.register()
    except InsufficientStorage as error:
        # The node is already registered from an earlier run, and reads need no free space.
        _log.warn("this node can't register: {reason}", event="heartbeat_failed", reason=error.message)
    heartbeat.startService()
    return heartbeat
