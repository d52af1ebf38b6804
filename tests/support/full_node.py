"""Fills a node's memory for transfers, and starts requests that a test leaves, pauses or finishes."""

import contextlib
import re

from callfs.runtime.transfer_memory import FEW_TRANSFERS
from tests.support.http import Client
from tests.support.waiting import eventually

_FILLERS = [f"filler-{number}" for number in range(5)]
SMALL_NODE = {
    "limits": {"memory": "256MiB", "download_burst": 1000, "link_generate_burst": 1000},
    "server": {"read_timeout": 300, "write_timeout": 300},
    "auth": {
        "api_key_users": {user: f"the-api-key-of-{user}-in-a-test" for user in _FILLERS},
        "key_secret": "the secret from which keys are derived",
    },
}
_STALLED_UPLOADS = 80
"""More than such a node admits."""


def gauge(node, name):
    with contextlib.closing(Client((node.host, node.metrics_port), None)) as client:
        metrics = client.request("GET", "/metrics").body.decode()
    return int(re.search(rf"^{name} (\d+)", metrics, re.MULTILINE)[1])


def wait_for_gauge(node, name, value):
    eventually(lambda: gauge(node, name) == value, within_seconds=20, what=f"{name} == {value}")


def begin(client, method, target, headers=None, **options):
    """Send the head of a request, and return its connection."""
    wire = client.connect(**options)
    wire.send_request(method, target, {**client.authorization(), **(headers or {})})
    return wire


@contextlib.contextmanager
def full(node):
    """Take all of a :data:`SMALL_NODE`'s memory for transfers with uploads that stall. Nothing else may run."""
    with contextlib.ExitStack() as stack:
        held = 0
        for user in _FILLERS:
            client = Client(node.address, node.settings["auth"]["api_key_users"][user], tls=node.trust())
            for number in range(FEW_TRANSFERS if held else _STALLED_UPLOADS):
                wire = stack.enter_context(begin(client, "PUT", f"/v1/files/{user}-{number}", _ASKING))
                if not _is_admitted(node, wire):
                    wire.close()
                    wait_for_gauge(node, "callfs_waiting_transfers", 0)
                    break
                held += 1
        yield


_ASKING = {"Content-Length": "1000000", "Expect": "100-continue"}


def _is_admitted(node, wire):
    eventually(lambda: wire.readable(0.05) or gauge(node, "callfs_waiting_transfers"), what="a turn or a wait")
    return wire.readable(0) and wire.read_head().status == 100
