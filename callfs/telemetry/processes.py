"""Aggregation of metrics across a node's processes. Counts are retained after a process exits."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

import msgspec
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector, CollectorRegistry
from prometheus_client.samples import Sample

_ADDED_GAUGES = frozenset(
    (
        "callfs_http_requests_in_progress",
        "callfs_open_uploads",
        "callfs_open_websockets",
        "callfs_active_locks",
        "process_virtual_memory_bytes",
        "process_resident_memory_bytes",
    )
)
_HIGHEST_GAUGES = frozenset(("callfs_peer_breaker_state",))
"""
Gauges that each process determines independently. The node reports the maximum.

Gauges that are neither summed nor listed here describe the whole node, and come from the main process.
"""

_GAUGES = _ADDED_GAUGES | _HIGHEST_GAUGES

_COUNTING = ("counter", "histogram")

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
        if metric.type in _COUNTING or metric.name in _GAUGES
    }
    return msgspec.msgpack.encode(found)


class AddedUp(Collector):
    """
    A collector that combines the metrics of all processes.

    :param local: this process's registry, which defines every metric.
    """

    def __init__(self, own: CollectorRegistry) -> None:
        self._own = own
        self._living: dict[object, _Values] = {}
        self._dead: dict[str, dict[_Series, float]] = defaultdict(lambda: defaultdict(float))

    def update(self, process: object, samples: bytes) -> None:
        """Store the latest samples of a process."""
        self._living[process] = _decode(samples)

    def ended(self, process: object) -> None:
        """Record that a process has exited. Its counters and histograms are retained."""
        for name, values in self._living.pop(process, {}).items():
            if name not in _GAUGES:
                for series, value in values:
                    self._dead[name][series] += value

    def collect(self) -> Iterable[Metric]:
        """Yield every metric, aggregated across all processes."""
        for metric in self._own.collect():
            others = [values[metric.name] for values in self._living.values() if metric.name in values]
            if metric.name in self._dead:
                others.append(list(self._dead[metric.name].items()))
            if others:
                _add(metric, others)
            yield metric


def _add(metric: Metric, others: list[list[tuple[_Series, float]]]) -> None:
    """Merge samples into ``metric``. New series are appended, with those of one histogram kept together."""
    total = {(sample.name, tuple(sample.labels.items())): sample.value for sample in metric.samples}
    for values in others:
        for series, value in values:
            before = total.get(series, 0.0)
            total[series] = max(before, value) if metric.name in _HIGHEST_GAUGES else before + value
    metric.samples = [Sample(name, dict(labels), value) for (name, labels), value in total.items()]
