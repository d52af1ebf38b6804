"""Aggregation of metrics across a node's processes. Counts are retained after a process exits."""

from collections import defaultdict
from collections.abc import Iterable

import msgspec
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector, CollectorRegistry
from prometheus_client.samples import Sample

_SUMMED_GAUGES = frozenset(
    (
        "callfs_http_requests_in_progress",
        "callfs_open_uploads",
        "callfs_open_websockets",
        "callfs_waiting_transfers",
        "callfs_suspended_downloads",
        "callfs_queue_waiting_requests",
        "callfs_active_locks",
        "process_virtual_memory_bytes",
        "process_resident_memory_bytes",
    )
)
_MAX_GAUGES = frozenset(("callfs_peer_breaker_state",))
"""
Gauges that each process determines independently. The node reports the maximum.

Gauges that are neither summed nor listed here describe the whole node, and come from the main process.
"""

_GAUGES = _SUMMED_GAUGES | _MAX_GAUGES

_CUMULATIVE_TYPES = ("counter", "histogram")

_Series = tuple[str, tuple[tuple[str, str], ...]]
_Values = dict[str, list[tuple[_Series, float]]]
"""The samples of each metric, in order."""

_decode = msgspec.msgpack.Decoder(_Values).decode


def encode_samples(registry: CollectorRegistry) -> bytes:
    """Encode a worker's samples for :meth:`AggregatingCollector.update`."""
    found = {
        metric.name: [
            ((sample.name, tuple(sample.labels.items())), float(sample.value)) for sample in metric.samples
        ]
        for metric in registry.collect()
        if metric.type in _CUMULATIVE_TYPES or metric.name in _GAUGES
    }
    return msgspec.msgpack.encode(found)


class AggregatingCollector(Collector):
    """
    A collector that combines the metrics of all processes.

    :param local: this process's registry, which defines every metric.
    """

    def __init__(self, local: CollectorRegistry) -> None:
        self._local = local
        self._running: dict[object, _Values] = {}
        self._exited: dict[str, dict[_Series, float]] = defaultdict(lambda: defaultdict(float))

    def update(self, process: object, samples: bytes) -> None:
        """Store the latest samples of a process."""
        self._running[process] = _decode(samples)

    def process_exited(self, process: object) -> None:
        """Record that a process has exited. Its counters and histograms are retained."""
        for name, values in self._running.pop(process, {}).items():
            if name not in _GAUGES:
                for series, value in values:
                    self._exited[name][series] += value

    def collect(self) -> Iterable[Metric]:
        """Yield every metric, aggregated across all processes."""
        for metric in self._local.collect():
            others = [values[metric.name] for values in self._running.values() if metric.name in values]
            if metric.name in self._exited:
                others.append(list(self._exited[metric.name].items()))
            if others:
                _merge(metric, others)
            yield metric


def _merge(metric: Metric, others: list[list[tuple[_Series, float]]]) -> None:
    """Merge samples into ``metric``. New series are appended, with those of one histogram kept together."""
    total = {(sample.name, tuple(sample.labels.items())): sample.value for sample in metric.samples}
    for values in others:
        for series, value in values:
            before = total.get(series, 0.0)
            total[series] = max(before, value) if metric.name in _MAX_GAUGES else before + value
    metric.samples = [Sample(name, dict(labels), value) for (name, labels), value in total.items()]
