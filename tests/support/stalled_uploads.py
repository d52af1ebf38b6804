"""A node whose memory for transfers is taken by stalled uploads, and requests that wait behind them."""

import contextlib
import itertools
import random
import re

from tests.support.http import Client
from tests.support.waiting import eventually

CONTENT = random.Random(0).randbytes(300_000)
"""Large enough to need a turn."""
EXPECT = {"Expect": "100-continue"}


def small_node(queue_timeout="20s", workers=1):
    """Return the settings of a node with the least memory for transfers."""
    limits = {"memory": "256MiB", "queue_timeout": queue_timeout, "download_burst": 1000}
    return {"limits": limits, "server": {"workers": workers}}


def metric(node, series):
    """Return the value of a series, or 0 if it has none yet."""
    with contextlib.closing(Client((node.host, node.metrics_port), None)) as client:
        text = client.request("GET", "/metrics").body.decode()
    found = re.search(rf"^{re.escape(series)} (\d+)", text, re.MULTILINE)
    return int(found[1]) if found else 0


def waiting(node):
    return metric(node, "callfs_waiting_transfers")


def sent(client, method, target, body=b"", headers=None, length=None):
    """Send a request on a new connection, and return that connection."""
    wire = client.connect()
    length = len(body) if length is None else length
    wire.send_request(method, target, {**client.authorization(), "Content-Length": str(length), **(headers or {})})
    wire.send(body)
    return wire


@contextlib.contextmanager
def stalled_uploads(node, client, begin=None):
    """
    Start uploads that never continue, until the client's next one would have to wait.

    :param begin: starts the upload with a number, which must expect a 100 response. By default, it is a PUT.
    """

    def put(number):
        return sent(client, "PUT", f"/v1/files/stalled-{number}", headers=EXPECT, length=len(CONTENT))

    def is_admitted(wire):
        return eventually(lambda: wire.readable(0.05) + 2 * waiting(node), what="a turn or a wait") == 1

    with contextlib.ExitStack() as stack:
        for number in itertools.count():
            wire = stack.enter_context((begin or put)(number))
            if not (wire.readable(0.05) or is_admitted(wire)):
                break
            assert wire.read_head().status == 100
        wire.reset()
        wait_until_waiting(node, 0)
        yield


def wait_until_waiting(node, count):
    eventually(lambda: waiting(node) == count, what=f"{count} waiting transfers")
