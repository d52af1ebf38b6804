"""Requests whose outcome depends on the guards of the store. :mod:`tests.model.rewinds` covers the rewind guard."""

import pytest
from twisted.internet.defer import ensureDeferred

from callfs.errors import ServiceUnavailable
from callfs.metadata.commands import SetDirectory
from callfs.metadata.history.policy import HistoryPolicy
from tests.model.bad_year import DAY
from tests.support.engine import ADMIN, SECOND


async def check_guards(cluster, properties, clients):
    """Create a directory in a full store, and try to delete it early through a node whose clock is ahead."""
    node = cluster.up_nodes()[0]
    session = node.server.filesystem.session(ADMIN)
    cluster.log("the store is full until a node frees space")
    cluster.is_store_full = True
    await clients.run(session.create_directory("/held/entry"))
    assert not cluster.is_store_full

    cluster.log(f"the clock of {node.id} passes a pending end of firm retention")
    for policy in (HistoryPolicy(DAY, firm=True), HistoryPolicy(0, firm=False)):
        await properties.apply(SetDirectory(at=cluster.now(), principal=ADMIN, path="/held", history=policy))
    node.clock_error = 4 * DAY * SECOND
    node.server.crash()
    await cluster.start(node)
    with pytest.raises(ServiceUnavailable, match="firm retention may still apply"):
        await cluster.finish(ensureDeferred(node.server.filesystem.session(ADMIN).remove("/held/entry")))
