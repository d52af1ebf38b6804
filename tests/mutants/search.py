"""Finds a test that detects each mutant: first among the hints, then in related test files, then in all others."""

import math
import re
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from heapq import nlargest
from statistics import fmean

from tests.mutants.rules import Mutant
from tests.mutants.worker import Result, Worker

BASELINE_TIMEOUT_SECONDS = 120
ROUND_TESTS = 10
"""The number of tests that each pending mutant adds per round."""
ROUND_SECONDS = 3
"""The time that a mutant gets per round. Thousands of tests reach some syncs, but only one observes each."""


class Search:
    """
    The state of one run.

    :ivar baselines: the result of each test that has run without a mutant.
    :ivar detected: the test that detected each mutant.
    :ivar deadline: the monotonic time after which no further work starts.
    """

    def __init__(self, mutants: list[Mutant], workers: list[Worker], hints: dict[str, list[str]]) -> None:
        self.baselines: dict[str, Result] = {}
        self.detected: dict[Mutant, str] = {}
        self.deadline = math.inf
        self._numbers = {mutant: number for number, mutant in enumerate(mutants)}
        self._workers, self._hints = workers, defaultdict(list, hints)
        self._tests = set.intersection(*(set(worker.collect()) for worker in workers))
        self._tried: dict[Mutant, set[str]] = defaultdict(set)
        self._inconclusive: dict[Mutant, str] = {}

    @property
    def pending(self) -> list[Mutant]:
        """The mutants that no test has detected yet."""
        return [each for each in self._numbers if each not in self.detected]

    def try_hints(self) -> None:
        """Try the tests that detected the mutants last time."""
        self._round(test for each in self.pending for test in self._hints[each.function])

    def try_others(self) -> None:
        """Try all other tests, until no mutant is pending."""
        while time.monotonic() < self.deadline and (tests := self._next_tests()):
            self._round(tests)
        self._round((), math.inf)

    def verdict(self, mutant: Mutant) -> str:
        """Describe a mutant that was not detected."""
        broken = [test for test in self._affected(mutant) if self.baselines[test].outcome != "passed"]
        if broken or mutant in self._inconclusive:
            label, why = "UNCHECKED", self._inconclusive.get(mutant) or f"{broken[0]} does not pass without it"
        elif self._untraced([mutant]) or self._candidates(mutant):
            label, why = "UNCHECKED", "the search was stopped"
        else:
            label, why = "SURVIVED ", "add a test, or a reason in tests/mutants/mutants.toml"
        return f"{label} {mutant}\n          tried {len(self._tried[mutant])} tests that it affects; {why}"

    def new_hints(self) -> dict[str, list[str]]:
        """Return the hints of the functions in this run. A function with a pending mutant keeps its old ones."""
        hints = defaultdict(set)
        for each in self._numbers:
            tests = [self.detected[each]] if each in self.detected else self._hints[each.function]
            hints[each.function] |= self._tests.intersection(tests)
        return {function: sorted(tests) for function, tests in hints.items()}

    def _untraced(self, mutants: list[Mutant]) -> list[str]:
        prefixes = tuple({each.tests for each in mutants})
        return [test for test in self._tests if test not in self.baselines and test.startswith(prefixes)]

    def _next_tests(self) -> list[str]:
        """Return cheap untraced tests whose IDs share rare words with a pending mutant or its hints."""
        tests = {test: _words(test) for test in sorted(self._untraced(self.pending))}
        frequency = Counter(word for words in tests.values() for word in words)
        weights, chosen = self._weights(tests), []
        for each in self.pending:
            wanted = _words(" ".join([each.file, each.function, each.old, *self._hints[each.function]]))
            scores = {
                test: weights[test] * sum(frequency[word] ** -0.25 for word in words & wanted)
                for test, words in tests.items()
                if test.startswith(each.tests)
            }
            chosen += nlargest(ROUND_TESTS, scores, key=scores.get)
        return chosen

    def _weights(self, tests: Iterable[str]) -> dict[str, float]:
        """Prefer tests whose neighbors are fast, and the hints of all functions, which may have been renamed."""
        hinted = {test for each in self._hints.values() for test in each}
        seconds = defaultdict(list, {"": [0.1]})
        for test, result in self.baselines.items():
            for group in _groups(test):
                seconds[group].append(result.seconds)
        speed = {group: (fmean(values) + 0.02) ** -0.25 for group, values in seconds.items()}
        return {
            test: next(speed[group] for group in _groups(test) if group in speed) * (2 if test in hinted else 1)
            for test in tests
        }

    def _round(self, tests: Iterable[str], seconds: float = ROUND_SECONDS) -> None:
        self._share(self._trace, sorted(self._tests.intersection(tests) - self.baselines.keys()))
        self._share(lambda worker, mutant: self._try(worker, mutant, seconds), self.pending)

    def _share(self, work: Callable, items: list) -> None:
        remaining = iter(items)

        def drain(worker: Worker) -> None:
            while time.monotonic() < self.deadline and (item := next(remaining, None)):
                work(worker, item)

        with ThreadPoolExecutor(len(self._workers)) as pool:
            try:
                list(pool.map(drain, self._workers))
            except BaseException:
                self.deadline = 0
                raise

    def _trace(self, worker: Worker, test: str) -> None:
        result = worker.run(test, BASELINE_TIMEOUT_SECONDS)
        if result.outcome == "failed" and result.affected_by:  # an earlier mutant may have damaged a fixture
            worker.restart()
            result = worker.run(test, BASELINE_TIMEOUT_SECONDS)
        self.baselines[test] = result

    def _affected(self, mutant: Mutant) -> list[str]:
        number = self._numbers[mutant]
        return [t for t, run in self.baselines.items() if number in run.affected_by and t.startswith(mutant.tests)]

    def _candidates(self, mutant: Mutant) -> list[str]:
        tests = {test for test in self._affected(mutant) if self.baselines[test].outcome == "passed"}
        hints = self._hints[mutant.function]
        # A much cheaper test goes before a hint, so that slow hints are replaced over time.
        costs = {test: self.baselines[test].seconds / (10 if test in hints else 1) for test in tests}
        return sorted(tests - self._tried[mutant], key=costs.get)

    def _try(self, worker: Worker, mutant: Mutant, seconds: float) -> None:
        end = time.monotonic() + seconds
        for test in self._candidates(mutant):
            now = time.monotonic()
            if now > self.deadline or (now > end and test not in self._hints[mutant.function]):
                continue
            self._tried[mutant].add(test)
            # Among many tests, one may fail by chance. A new detection therefore has to be repeated.
            times = 1 if test in self._hints[mutant.function] else 2
            if all(self._detects(worker, mutant, test) for _ in range(times)):
                self.detected[mutant] = test
                print(f"detected  {mutant}\n          by {test}", flush=True)
                return

    def _detects(self, worker: Worker, mutant: Mutant, test: str) -> bool:
        number, timeout = self._numbers[mutant], 30 + 5 * self.baselines[test].seconds
        # The second attempt is for tests that cannot be repeated in one process, or that fail to clean up.
        for prepare in (lambda: None, worker.restart):
            prepare()
            result = worker.run(test, timeout, number)
            if result.outcome == "passed":
                return False
            if result.outcome == "failed" and number in result.affected_by:
                prepare()
                if worker.run(test, timeout).outcome == "passed":
                    return True
        worker.restart()
        self._inconclusive[mutant] = f"{test} {result.outcome}, but possibly for another reason"
        return False


def _words(text: str) -> set[str]:
    return {word.lower()[:5] for word in re.findall(r"[A-Za-z][a-z0-9]+", text)}


def _groups(test: str) -> tuple[str, ...]:
    """Return the test's class or file, its directory, and the group of all tests."""
    name = test.partition("[")[0]
    return name.rpartition("::")[0], name.rpartition("/")[0], ""
