"""The Prometheus registry of a node, with fast lookup of labeled series."""

from collections.abc import Callable, Iterable, Mapping
from functools import partial

from prometheus_client import CollectorRegistry, Gauge
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4, generate_latest
from prometheus_client.gc_collector import GCCollector
from prometheus_client.metrics import MetricWrapperBase
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.platform_collector import PlatformCollector
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector

from callfs.telemetry.series import Count, Counters, Histograms

ReadByLabel = Callable[[], Mapping[str, int]]
"""A function that returns the current values of a metric, by the value of its only label."""


class _Children[M: MetricWrapperBase](dict[tuple[str, ...], M]):
    """
    A cache of a labeled metric's children, so that the library's locked, validated lookup runs once per child.
    """

    def __init__(self, parent: M) -> None:
        super().__init__()
        self._parent = parent

    def __missing__(self, labels: tuple[str, ...]) -> M:
        child = self[labels] = self._parent.labels(*labels)
        return child


class _WithoutCreated(Collector):
    """A collector that omits a registry's ``_created`` series without changing the library's global setting."""

    def __init__(self, registry: Collector) -> None:
        self._registry = registry

    def collect(self) -> Iterable[Metric]:
        """Yield every metric of the registry."""
        for metric in self._registry.collect():
            metric.samples = [sample for sample in metric.samples if sample.name != metric.name + "_created"]
            yield metric


class _ComputedCounter(Collector):
    """A counter whose value is read when metrics are collected."""

    def __init__(self, name: str, help_text: str, read: Callable[[], int]) -> None:
        self._name = name
        self._help_text = help_text
        self._read = read

    def collect(self) -> Iterable[Metric]:
        """Return the counter's current value."""
        return [CounterMetricFamily(self._name, self._help_text, value=self._read())]


class _ComputedSeries(Collector):
    """A metric with one label, whose series are read when metrics are collected."""

    def __init__(
        self,
        family: type[CounterMetricFamily | GaugeMetricFamily],
        name: str,
        help_text: str,
        label: str,
        read: ReadByLabel,
    ) -> None:
        self._new_metric = partial(family, name, help_text, labels=[label])
        self._read = read

    def collect(self) -> Iterable[Metric]:
        """Return the current series."""
        metric = self._new_metric()
        for label, value in self._read().items():
            metric.add_metric([label], value)
        return [metric]


def exposition(registry: Collector) -> tuple[str, bytes]:
    """Return the content type and all series of a registry in the Prometheus text format 0.0.4."""
    return CONTENT_TYPE_PLAIN_0_0_4, generate_latest(_WithoutCreated(registry))


class MetricRegistry:
    """A factory for metrics, which renders them together with the process and interpreter metrics."""

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        ProcessCollector(registry=self.registry)
        PlatformCollector(registry=self.registry)
        GCCollector(registry=self.registry)

    def render(self) -> tuple[str, bytes]:
        """Return the content type and all series in the Prometheus text format 0.0.4."""
        return exposition(self.registry)

    def _counter(self, name: str, help_text: str) -> Count:
        return Counters(name, help_text, (), self.registry)[()]

    def _computed_counter(self, name: str, help_text: str, read: Callable[[], int]) -> None:
        self.registry.register(_ComputedCounter(name, help_text, read))

    def _computed_counters(self, name: str, help_text: str, label: str, read: ReadByLabel) -> None:
        self.registry.register(_ComputedSeries(CounterMetricFamily, name, help_text, label, read))

    def _computed_gauges(self, name: str, help_text: str, label: str, read: ReadByLabel) -> None:
        self.registry.register(_ComputedSeries(GaugeMetricFamily, name, help_text, label, read))

    def _gauge(self, name: str, help_text: str) -> Gauge:
        return Gauge(name, help_text, registry=self.registry)

    def _counters(self, name: str, help_text: str, *labels: str) -> Counters:
        return Counters(name, help_text, labels, self.registry)

    def _gauges(self, name: str, help_text: str, *labels: str) -> _Children[Gauge]:
        return _Children(Gauge(name, help_text, labels, registry=self.registry))

    def _histograms(self, name: str, help_text: str, buckets: tuple[float, ...], *labels: str) -> Histograms:
        return Histograms(name, help_text, buckets, labels, self.registry)
