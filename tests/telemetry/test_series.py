"""Tests for ``callfs.telemetry.series``: what it gives Prometheus is what its own library would."""

from concurrent.futures import ThreadPoolExecutor

from prometheus_client import CollectorRegistry, Counter, Histogram, generate_latest

from callfs.telemetry.series import Counters, Histograms

BOUNDS = (0.001, 0.5, 1, 1800)


def lines(registry: CollectorRegistry) -> list[bytes]:
    """The text format, without the times of creation, which aren't served."""
    return [line for line in generate_latest(registry).splitlines() if b"_created" not in line]


def test_counters() -> None:
    """Counts look as those of the library, with and without labels."""
    ours, theirs = CollectorRegistry(), CollectorRegistry()
    Counters("files_total", "Files.", ("kind", "place"), ours)["a", 'b"'].inc(3)
    Counter("files_total", "Files.", ("kind", "place"), registry=theirs).labels("a", 'b"').inc(3)
    Counters("bytes_total", "Bytes.", (), ours)[()].inc(0.5)
    Counter("bytes_total", "Bytes.", registry=theirs).inc(0.5)
    assert lines(ours) == lines(theirs)


def test_histograms() -> None:
    """A value that is a bound counts to it, one above all bounds only to the infinite one."""
    ours, theirs = CollectorRegistry(), CollectorRegistry()
    measured = Histograms("seconds", "Time.", BOUNDS, ("path",), ours)["/x",]
    expected = Histogram("seconds", "Time.", ("path",), buckets=BOUNDS, registry=theirs).labels("/x")
    for value in (0.0, 0.001, 0.25, 0.5, 1.0, 7.5, 1800.0, 5000.0):
        measured.observe(value)
        expected.observe(value)
    assert lines(ours) == lines(theirs)


def test_many_values_from_threads() -> None:
    """Each is counted once, also while others look."""
    measured = Histograms("seconds", "Time.", BOUNDS, (), CollectorRegistry())[()]

    def observe(value: float) -> None:
        for _ in range(50):
            for _ in range(1000):
                measured.observe(value)
            measured.snapshot()

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(observe, (0.25, 1.0, 2000.0)))
    buckets, total = measured.snapshot()
    assert [count for _, count in buckets] == [0, 50_000, 100_000, 100_000, 150_000]
    assert total == 50_000 * 2001.25


def test_histograms_that_are_also_counted() -> None:
    """The counter has a series for each of the histograms, with the number of their values."""
    ours, theirs = CollectorRegistry(), CollectorRegistry()
    measured = Histograms("seconds", "Time.", BOUNDS, ("path",), ours)
    measured.export_counts("reads_total", "Reads.", "path")
    expected = Counter("reads_total", "Reads.", ("path",), registry=theirs)
    for path in ("/x", "/y", "/x"):
        measured[path,].observe(0.25)
        expected.labels(path).inc()
    assert [line for line in lines(ours) if b"reads" in line] == lines(theirs)
