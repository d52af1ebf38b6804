"""When the older nodes of a PostgreSQL or Redis store count as stopped."""

import pytest
from twisted.internet.task import Clock

from callfs.errors import UpgradeWaiting
from callfs.migrations.stores.takeover import RECONNECT_SECONDS, SILENT_SECONDS, Takeover
from callfs.model import Instance


class Observer:
    def __init__(self, node_id="own"):
        self.clock = Clock()
        self.takeover = Takeover(self.clock.seconds, node_id)

    def awaited(self, heartbeats, *, after=0.0, is_in_use=True, root_id="1" * 32):
        """Return the nodes that the upgrade waits for, some seconds later."""
        self.clock.advance(after)
        try:
            self.takeover.check([Instance(name, root_id, "", at) for name, at in heartbeats.items()], is_in_use)
        except UpgradeWaiting as waiting:
            return list(waiting.nodes)
        return []


def test_no_wait_without_connections():
    assert Observer().awaited({"a": 1, "b": 2}, is_in_use=False) == []


def test_a_node_does_not_wait_for_its_own_heartbeat():
    assert Observer().awaited({"own": 1}) == []
    # Without a locked data directory, another process may have the same ID. A command locks none.
    assert Observer().awaited({"own": 1}, root_id=None) == ["own"]
    assert Observer(node_id=None).awaited({"own": 1}) == ["own"]


@pytest.mark.parametrize("start", [0, 1 << 60], ids=["far behind", "far ahead"])
def test_only_the_change_of_a_heartbeat_counts(start):
    observer = Observer()
    assert observer.awaited({"b": start, "a": start}) == ["a", "b"]
    assert observer.awaited({"a": start, "b": start - 1}, after=SILENT_SECONDS - 1) == ["a", "b"]
    assert observer.awaited({"a": start, "b": start - 1}, after=1) == ["b"]
    assert observer.awaited({"a": start, "b": start - 1}, after=SILENT_SECONDS - 1) == []


def test_a_node_has_time_to_reconnect():
    observer = Observer()
    assert observer.awaited({"a": 1}) == ["a"]
    assert observer.awaited({"a": 1}, after=RECONNECT_SECONDS - 1, is_in_use=False) == ["a"]
    assert observer.awaited({"a": 1}, after=1, is_in_use=False) == []


def test_an_outage_of_the_server_is_no_silence():
    observer = Observer()
    assert observer.awaited({"a": 1}) == ["a"]
    observer.takeover.note_outage()
    assert observer.awaited({"a": 1}, after=3600, is_in_use=False) == ["a"]
    assert observer.awaited({"a": 1}, after=SILENT_SECONDS - 1) == ["a"]
