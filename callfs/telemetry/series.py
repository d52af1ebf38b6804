"""Labeled Prometheus counters and histograms that are several times faster than those of prometheus_client."""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from math import inf
from threading import Lock

from prometheus_client.metrics_core import CounterMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector, CollectorRegistry
from prometheus_client.utils import floatToGoString

_BATCH_SIZE = 256
"""Number of observations that are buffered and then counted as a batch, which takes the lock only once."""


class Count:
    """A monotonically increasing value."""

    __slots__ = ("_lock", "value")

    def __init__(self) -> None:
        self.value = 0.0
        self._lock = Lock()

    def inc(self, amount: float = 1.0) -> None:
        """Increase the value. This is thread-safe."""
        with self._lock:
            self.value += amount


class Distribution:
    """
    A histogram: the cumulative number of values up to each bound, and their sum.

    :param bounds: the upper bounds of the buckets, in ascending order.
    """

    __slots__ = ("_bounds", "_counts", "_lock", "_new", "_sum")

    def __init__(self, bounds: Sequence[float]) -> None:
        self._bounds = (*bounds, inf)
        self._counts = [0] * len(self._bounds)
        self._sum = 0.0
        self._new: list[float] = []
        self._lock = Lock()

    def observe(self, value: float) -> None:
        """Record a value. This is thread-safe."""
        self._new.append(value)
        if len(self._new) >= _BATCH_SIZE:
            self._flush()

    def _flush(self) -> tuple[list[int], float]:
        with self._lock:
            new = sorted(self._new)
            del self._new[: len(new)]  # other threads only append after these
            counts = zip(self._counts, self._bounds, strict=True)
            self._counts = [count + bisect_right(new, bound) for count, bound in counts]
            self._sum += sum(new)
            return self._counts, self._sum

    @property
    def count(self) -> int:
        """The number of recorded values."""
        return self._flush()[0][-1]

    def snapshot(self) -> tuple[list[tuple[str, float]], float]:
        """
        Return the cumulative count for each bound, labeled as Prometheus formats it, and the sum of all values.
        """
        counts, total = self._flush()
        return list(zip(map(floatToGoString, self._bounds), map(float, counts), strict=True)), total


class _Collector(Collector):
    """An adapter from a function to the registry's collector interface."""

    def __init__(self, collect: Callable[[], Iterable[Metric]]) -> None:
        self._collect = collect

    def collect(self) -> Iterable[Metric]:
        """Return the metric's current samples."""
        return self._collect()


class Counters(dict[tuple[str, ...], Count]):
    """
    A family of counters, keyed by label values. Each counter is created on first use.

    :param labels: the label names.
    """

    def __init__(self, name: str, help_text: str, labels: Sequence[str], registry: CollectorRegistry) -> None:
        super().__init__()
        self._name = name
        self._help_text = help_text
        self._labels = labels
        registry.register(_Collector(self._collect))

    def __missing__(self, labels: tuple[str, ...]) -> Count:
        return self.setdefault(labels, Count())

    def _collect(self) -> Iterable[Metric]:
        family = CounterMetricFamily(self._name, self._help_text, labels=self._labels)
        for labels, count in list(self.items()):
            family.add_metric(labels, count.value)
        return [family]


class Histograms(dict[tuple[str, ...], Distribution]):
    """
    A family of histograms, keyed by label values. Each histogram is created on first use.

    :param bounds: the upper bounds of the buckets in ascending order, excluding infinity.
    :param labels: the label names.
    """

    def __init__(
        self, name: str, help_text: str, bounds: Sequence[float], labels: Sequence[str], registry: CollectorRegistry
    ) -> None:
        super().__init__()
        self._name = name
        self._help_text = help_text
        self._bounds = bounds
        self._labels = labels
        self._registry = registry
        registry.register(_Collector(self._collect))

    def __missing__(self, labels: tuple[str, ...]) -> Distribution:
        return self.setdefault(labels, Distribution(self._bounds))

    def export_counts(self, name: str, help_text: str, *labels: str) -> None:
        """Also export the observation counts as counters with the same labels, at no cost per observation."""

        def collect() -> Iterable[Metric]:
            family = CounterMetricFamily(name, help_text, labels=labels)
            for values, distribution in list(self.items()):
                family.add_metric(values, distribution.count)
            return [family]

        self._registry.register(_Collector(collect))

    def _collect(self) -> Iterable[Metric]:
        family = HistogramMetricFamily(self._name, self._help_text, labels=self._labels)
        for labels, distribution in list(self.items()):
            buckets, total = distribution.snapshot()
            family.add_metric(labels, buckets, total)
        return [family]
