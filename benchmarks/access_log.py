"""
Compares the cost of logging an access event with that of a generic event with the same fields.

``python -m benchmarks.access_log`` prints both times and their ratio.
"""

from __future__ import annotations

import statistics
import time

from twisted.logger import LogEvent, Logger

from callfs.telemetry.log import ACCESS_EVENT, LogObserver

_EVENTS = 5000
_ROUNDS = 9


def _event(name: str) -> LogEvent:
    seen: list[LogEvent] = []
    Logger(namespace="callfs.access", observer=seen.append).info(
        "request",
        event=name,
        method="GET",
        route="/v1/files/{path}",
        status=200,
        bytes_in=0,
        bytes_out=1024,
        duration_seconds=0.000412,
        request_id="0123456789abcdef",
        user="alice",
        client_address="192.0.2.1",
        aborted=False,
    )
    return seen[0]


def _microseconds(observer: LogObserver, event: LogEvent) -> float:
    """Return the CPU time per event, in microseconds."""
    started = time.process_time()
    for _ in range(_EVENTS):
        observer(event)
    return (time.process_time() - started) / _EVENTS * 1e6


def main() -> None:
    """Measure both events in alternating rounds and print the ratio of the medians."""
    observer = LogObserver(lambda line: None, secrets=[f"a-secret-of-the-configuration-{n}" for n in range(4)])
    events = {name: _event(name) for name in (ACCESS_EVENT, "another")}
    times: dict[str, list[float]] = {name: [] for name in events}
    for _ in range(_ROUNDS):
        for name, event in events.items():
            times[name].append(_microseconds(observer, event))
    access, other = (statistics.median(samples) for samples in times.values())
    print(f"access event {access:.1f} us, generic event {other:.1f} us, ratio {access / other:.2f}")


if __name__ == "__main__":
    main()
