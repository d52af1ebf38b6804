"""Registration of a node in the metadata store, where other nodes discover it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.logger import Logger

from callfs.backends.localfs.identity import Identity
from callfs.daemon.node import Node
from callfs.errors import InsufficientStorage
from callfs.jobs.heartbeat import Heartbeat
from callfs.metadata.storage.topology import NodeReport
from callfs.runtime.clock import system_clock

_log = Logger()


async def register(
    node: Node,
    url: str,
    zone: str | None,
    identity: Identity | None,
    reactor: Any,
    *,
    initial_keep: int,
    displaced: Callable[[str], None],
) -> Heartbeat:
    """
    Register a node and start its heartbeat.

    :param url: the URL at which other nodes reach this one.
    :param zone: its zone, if it has one.
    :param identity: the identity of its data directory, if it has one.
    :param initial_keep: for how many seconds a new store keeps deleted entries.
    :param displaced: called if another node takes over this node's registration.
    :raises callfs.errors.StartupError: another node holds this node's registration.
    """

    def report() -> NodeReport:
        usage = None if node.disk is None else node.disk.watch.usage
        free, used, reclaimable = (None, 0, 0) if usage is None else usage
        return NodeReport(free, used, node.scrubber.is_checked, node.reconciler.failing_count, reclaimable)

    if node.disk is not None:
        node.disk.presence.expected = identity
        await node.disk.watch.measure()
    heartbeat = Heartbeat(
        metadata=node.store,
        instance_id=node.instance_id,
        root_id=None if identity is None else identity.root_id,
        api_endpoint=url,
        now=system_clock,  # the other nodes need an independent witness
        clock=reactor,
        metrics=node.metrics,
        on_displaced=displaced,
        has_data_directory=None if node.disk is None else node.disk.presence.check,
        zone=zone,
        initial_keep=initial_keep,
        report=report,
    )
    try:
        await heartbeat.register()
    except InsufficientStorage as error:
        # The node is already registered from an earlier run, and reads need no free space.
        _log.warn("this node can't register: {reason}", event="heartbeat_failed", reason=error.message)
    node.scrubber.on_checked = heartbeat.beat_soon
    heartbeat.startService()
    return heartbeat
