"""A request that waits for a lock ends with its client."""

import sqlite3
from contextlib import closing

import pytest

from tests.support.http import Wire
from tests.support.stalled_uploads import metric, sent
from tests.support.waiting import eventually, stays

ACQUIRED = 'callfs_lock_operations_total{operation="acquire",status="success"}'
CANCELLED = 'callfs_lock_operations_total{operation="acquire",status="cancelled"}'


@pytest.mark.parametrize("leave", [Wire.close, Wire.reset])
def test_abandoned_changes_leave_the_queue_and_change_nothing(start_daemon, leave):
    node = start_daemon()
    with closing(node.client()) as alice, closing(sqlite3.connect(node.database)) as database:
        assert alice.request("PUT", "/v1/files/old", b"kept").status == 201
        database.execute("BEGIN IMMEDIATE")  # the next change keeps its locks until this ends
        acquired = metric(node, ACQUIRED)
        with sent(alice, "MOVE", "/dav/old", headers={"Destination": "/dav/new"}) as holder:
            eventually(lambda: metric(node, ACQUIRED) > acquired)
            wires = [
                sent(alice, "DELETE", "/v1/files/old"),
                sent(alice, "MOVE", "/dav/old", headers={"Destination": "/dav/another"}),
                sent(alice, "MKCOL", "/dav/new"),
            ]
            assert stays(lambda: not any(wire.readable(0) for wire in wires))
            for wire in wires:
                leave(wire)
            eventually(lambda: metric(node, CANCELLED) == len(wires), within_seconds=3, what="cancelled waits")
            database.rollback()
            assert holder.read_answer().status == 201
        assert alice.request("GET", "/v1/files/new").body == b"kept"
        assert metric(node, ACQUIRED) == acquired + 1
