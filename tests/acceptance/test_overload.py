"""An overloaded node shows in the status of every node, stays ready, and recovers."""

import contextlib
import signal

import pytest

from tests.acceptance.test_metrics import value
from tests.acceptance.test_status import finding, get
from tests.support.advice import follows_advice
from tests.support.alongside import Alongside
from tests.support.cluster import running_cluster
from tests.support.daemon import callfs, merged
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(180)
SMALL_NODE = {"limits": {"memory": "256MiB", "queue_timeout": "1s"}, "server": {"read_timeout": "10m"}}
UPLOADS = 60
"""More than one process of such a node admits."""


def overloads(node):
    return [each for each in get(node, "/v1/status")["findings"] if each["subject_kind"] == "capacity"]


def soon(probe, what):
    return eventually(probe, within_seconds=30, what=what)


@contextlib.contextmanager
def stalled_uploads(node, count):
    """Keep a number of uploads that send no content, and replace those that are refused."""
    client = node.client()

    def begin(number):
        wire = client.connect()
        wire.send_request("PUT", f"/v1/files/{number}", client.authorization() | {"Content-Length": "300000"})
        return wire

    def renew(ending):
        while not ending.wait(0.05):
            for number, wire in enumerate(wires):
                if wire.readable(0):
                    with wire:
                        assert wire.read_answer().status == 503
                    wires[number] = begin(number)

    wires = [begin(number) for number in range(count)]
    try:
        with Alongside([renew]):
            yield
    finally:
        for wire in wires:
            wire.close()


def test_the_queues_of_workers(start_daemon):
    node = start_daemon(merged(SMALL_NODE, {"server": {"workers": 2}, "limits": {"queue_timeout": "2s"}}))
    assert overloads(node) == []
    with stalled_uploads(node, 2 * UPLOADS):
        (found,) = soon(lambda: overloads(node), "the finding")
        assert (found["code"], found["subject_name"], found["node"]) == ("overloaded", "transfers", "node-1")
        assert (found["alarm"], found["severity"], found["needs_action"]) == ("overload_transfers", "warning", True)
        assert value(node, "callfs_alarm", name="overload_transfers", severity="warning") == 1
        assert node.health("/health").status == node.health("/health/ready").status == 200
        for metric in ("callfs_queue_waiting_requests", "callfs_queue_refusals_total"):
            soon(lambda name=metric: value(node, name, queue="transfers"), metric)
    eventually(lambda: not value(node, "callfs_alarm", name="overload_transfers"), what="the end of the alarm")
    assert overloads(node) == []
    assert value(node, "callfs_queue_waiting_requests") == 0
    events = [each["event"] for each in node.events() if each.get("queue") == "transfers"]
    assert events in (["overloaded", "overload_ended"], ["overloaded", "overloaded", "overload_ended"])


@follows_advice("callfs.jobs.health.overload", "raise limits.memory")
def test_more_memory_ends_the_finding(start_daemon):
    node = start_daemon(SMALL_NODE)
    with stalled_uploads(node, UPLOADS):
        (found,) = soon(lambda: overloads(node), "the finding")
    assert "raise limits.memory" in found["next_step"]
    node.write_config({"limits": {"memory": "512MiB"}})
    with stalled_uploads(node.restart(), UPLOADS):
        eventually(lambda: value(node, "callfs_open_uploads") == UPLOADS, what="the admission of all uploads")
        assert (value(node, "callfs_queue_waiting_requests"), overloads(node)) == (0, [])


@pytest.mark.usefixtures("needs_redis")
def test_every_node_reports_it(tmp_path):
    with running_cluster(tmp_path, "redis", nodes=0) as cluster:
        _, other, full = cluster.add_node(), cluster.add_node(), cluster.add_node(SMALL_NODE)
        for node in cluster.nodes:
            node.start()

        def reported_by(node):
            findings = node.client("carol").request("GET", "/v1/status").json()["findings"]
            return [
                (each["node"], each["needs_action"]) for each in findings if each["alarm"] == "overload_transfers"
            ]

        with stalled_uploads(full, UPLOADS):
            for node in cluster.nodes:
                assert soon(lambda n=node: reported_by(n), "the finding") == [("node-3", True)]

            def printed():
                done = callfs("status", "-c", str(other.config_path))
                return "node-3: capacity for transfers" in done.stdout and done

            assert soon(printed, "the command's report").returncode == 1
            assert [value(node, "callfs_alarm", name="overload_transfers") for node in (other, full)] == [0, 1]
        soon(lambda: not any(map(reported_by, cluster.nodes)), "recovery")


@follows_advice("callfs.jobs.health.overload", "raise limits.max_connections")
@pytest.mark.usefixtures("needs_redis")
def test_too_many_connections(tmp_path):
    with running_cluster(tmp_path, "redis", nodes=0) as cluster, contextlib.ExitStack() as stack:
        other = cluster.add_node()
        full = cluster.add_node(
            {"limits": {"max_connections": 10, "queue_timeout": "1s"}, "server": {"workers": 2}}
        )
        full.start()
        admin = stack.enter_context(contextlib.closing(full.client("carol")))

        def own_overloads():
            full.health()  # one more client
            findings = admin.request("GET", "/v1/status").json()["findings"]
            return [each for each in findings if each["code"] == "overloaded"]

        assert own_overloads() == []
        for _ in range(10):
            stack.enter_context(admin.connect())
        (found,) = soon(own_overloads, "the finding")
        assert (found["alarm"], found["subject"]) == ("overload_connections", "capacity for connections")
        unchecked = finding(get(other.start(), "/v1/status")["findings"], "overloaded", "node")
        assert (unchecked["subject_name"], unchecked["next_step"]) == ("node-2", found["next_step"])

        full.write_config({"limits": {"max_connections": 100}})
        full.signal(signal.SIGHUP)
        soon(lambda: not own_overloads(), "the end of the finding")
        assert "overloaded" not in [each["code"] for each in get(other, "/v1/status")["findings"]]
