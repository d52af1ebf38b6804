"""The helper that keeps several calls in flight."""

import random
import threading

import pytest

from callfs.client import calls
from callfs.client.parallel import FEW_AHEAD, IN_FLIGHT, Pool, ReadAhead, run_all
from tests.support.in_flight import Gate


def test_calls_are_bounded_and_results_are_in_order():
    gate = Gate(IN_FLIGHT)

    def double(number):
        with gate.passing():
            return 2 * number

    assert list(run_all(double, range(100))) == list(range(0, 200, 2))
    assert gate.peak == IN_FLIGHT


def test_related_paths_keep_their_order():
    generator, finished = random.Random(1), set()
    paths = ["/" + "/".join(generator.choices("abc", k=generator.randint(1, 4))) for _ in range(300)]

    def check(index):
        own = f"{paths[index]}/"
        related = {n for n in range(index) if own.startswith(f"{paths[n]}/") or paths[n].startswith(own)}
        is_in_order = related <= finished
        finished.add(index)
        return is_in_order

    assert all(list(run_all(check, range(300), paths=lambda index: [paths[index]])))


def test_a_failure_stops_later_items_but_not_earlier_ones():
    has_failed, called, results = threading.Event(), [], []

    def work(path):
        called.append(path)
        if path == "/bad":
            has_failed.set()
            raise OSError(path)
        assert has_failed.wait(30)
        return path

    with pytest.raises(OSError, match="/bad"):
        results.extend(run_all(work, ["/a", "/a/waits", "/bad", "/bad/later"], paths=lambda path: [path]))
    assert (results, sorted(called)) == (["/a", "/a/waits"], ["/a", "/a/waits", "/bad"])


def test_an_error_of_the_source_follows_the_earlier_results():
    def source():
        yield from "ab"
        raise OSError("source")

    results = []
    with pytest.raises(OSError, match="source"):
        results.extend(run_all(str.upper, source()))
    assert results == ["A", "B"]


def test_the_source_is_read_only_a_little_ahead():
    source = iter(range(10_000))
    results = run_all(str, source, max_ahead=20)
    assert next(results) == "0"
    results.close()
    assert next(source) <= 20


def test_an_interruption_cancels_the_calls():
    def interrupted():
        with Pool() as pool:
            waiting.append(pool.submit(lambda: calls.sleep(3600)))
            raise KeyboardInterrupt

    waiting = []
    with pytest.raises(KeyboardInterrupt):
        interrupted()
    assert isinstance(waiting[0].exception(), calls.Canceled)


def test_a_walk_reads_each_node_once_and_not_far_ahead():
    gate, read, visited = Gate(IN_FLIGHT), [], []

    def children(node):
        read.append(node)
        if not node:
            return [(number,) for number in range(500)]
        with gate.passing():
            return [(*node, 0)] if len(node) == 1 else []

    def visit(node):
        visited.append(node)
        assert len(read) <= len(visited) + 3 * FEW_AHEAD
        for child in ahead.children(node):
            visit(child)

    with ReadAhead(children, list, lambda node: node) as ahead:
        visit(())
    assert sorted(read) == visited
    assert IN_FLIGHT <= gate.peak <= IN_FLIGHT + 1
