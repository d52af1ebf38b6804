"""Notices that two running diskless nodes have the same ID. The store refuses that for nodes with a disk."""

from callfs.errors import CallFSError
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Instance
from callfs.storage.alarms import Alarms
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import warning

_OVERWRITES_TO_RAISE = 3
"""A predecessor that is still shutting down causes fewer."""
_QUIET_CHECKS_TO_CLEAR = 2
"""The heartbeats of two nodes do not always alternate."""


class DuplicateIdWatch:
    """
    The source of the alarm ``duplicate_id``.

    :param endpoint: the URL with which this node registers.
    """

    def __init__(self, metadata: IMetadataStore, alarms: Alarms, instance_id: str, endpoint: str) -> None:
        self._metadata = metadata
        self._alarms = alarms
        self._instance_id = instance_id
        self._endpoint = endpoint
        self._last_overwrite: Instance | None = None
        self._overwrites = 0
        self._quiet_checks = 0

    async def check(self) -> bool:
        """Return whether another node has overwritten this node's registration. Call this before each heartbeat."""
        try:
            registered = {node.id: node for node in await self._metadata.instances()}
        except CallFSError:
            return False  # the heartbeat reports the outage
        found = registered.get(self._instance_id)
        if found is None or found.api_endpoint == self._endpoint or found == self._last_overwrite:
            self._quiet_checks += 1
            if self._quiet_checks == _QUIET_CHECKS_TO_CLEAR:
                self._overwrites = 0
                self._alarms.set("duplicate_id", None)
            return False
        self._last_overwrite, self._quiet_checks = found, 0
        self._overwrites += 1
        if self._overwrites >= _OVERWRITES_TO_RAISE:
            first, second = sorted((self._endpoint, found.api_endpoint))
            text = f"the nodes at {first} and {second} both run as {self._instance_id}"
            step = "stop one of them, and give it its own instance_discovery.instance_id"
            self._alarms.set("duplicate_id", warning(Code.NODE_DUPLICATE_ID, about(Kind.INSTANCE_ID), text, step))
        return True
