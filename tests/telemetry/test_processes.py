"""The metrics of several processes, as one."""

from callfs.backends.peer.circuit_breaker import BreakerState
from callfs.backends.peer.metrics import PeerMetrics
from callfs.telemetry.aggregation import AggregatingCollector, encode_samples
from callfs.telemetry.metrics import Metrics
from callfs.telemetry.registry import exposition


def lines(metrics: AggregatingCollector, name: str) -> list[str]:
    """The series of a metric."""
    return [line for line in exposition(metrics)[1].decode().splitlines() if line.startswith(name)]


def test_counters_stay() -> None:
    """Counters and histograms are added up, also those of a process that has ended, and of its successor."""
    own, other = Metrics(), Metrics()
    added_up = AggregatingCollector(own.registry)
    own.http_request("GET", "/a", 200, 0.1)
    for status in (200, 404):
        other.http_request("GET", "/a", status, 0.1)
    other.http_request("GET", "/b", 200, 0.1)
    added_up.update("first", encode_samples(other.registry))
    added_up.update("first", encode_samples(other.registry))
    added_up.process_exited("first")
    added_up.update("second", encode_samples(other.registry))
    assert lines(added_up, "callfs_http_requests_total") == [
        'callfs_http_requests_total{method="GET",path="/a",status_code="200"} 3.0',
        'callfs_http_requests_total{method="GET",path="/a",status_code="404"} 2.0',
        'callfs_http_requests_total{method="GET",path="/b",status_code="200"} 2.0',
    ]
    assert lines(added_up, "callfs_http_request_duration_seconds_count") == [
        'callfs_http_request_duration_seconds_count{method="GET",path="/a"} 5.0',
        'callfs_http_request_duration_seconds_count{method="GET",path="/b"} 2.0',
    ]


def test_what_is_under_way_ends_with_its_process() -> None:
    """Requests under way are added up; what says something of the node is known to its main process."""
    own, other = Metrics(), Metrics()
    added_up = AggregatingCollector(own.registry)
    own.ready(True)
    for metrics in (own, other):
        metrics.request_started()
    added_up.update("worker", encode_samples(other.registry))
    assert lines(added_up, "callfs_http_requests_in_progress") == ["callfs_http_requests_in_progress 2.0"]
    assert lines(added_up, "callfs_ready") == ["callfs_ready 1.0"]
    added_up.process_exited("worker")
    assert lines(added_up, "callfs_http_requests_in_progress") == ["callfs_http_requests_in_progress 1.0"]


def test_spared_by_any() -> None:
    """A node that one process spares is shown as spared, until that has found it again."""
    processes = [Metrics() for _ in range(3)]
    peers = [PeerMetrics(metrics.registry) for metrics in processes]
    added_up = AggregatingCollector(processes[0].registry)
    for state, shown in ((BreakerState.OPEN, 2.0), (BreakerState.CLOSED, 0.0)):
        for peer in peers:
            peer.peer_breaker("node-2", BreakerState.CLOSED)
        peers[1].peer_breaker("node-2", state)
        for name, metrics in enumerate(processes[1:]):
            added_up.update(name, encode_samples(metrics.registry))
        assert lines(added_up, "callfs_peer_breaker") == [f'callfs_peer_breaker_state{{peer="node-2"}} {shown}']
