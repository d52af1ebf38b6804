"""
Generates load with ``wrk`` (``apt-get install -y wrk``), a low-overhead HTTP client written in C.

It runs with one thread and, by default, 32 connections.
"""

from __future__ import annotations

import os
import resource
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from benchmarks.clients import CONNECTIONS, UnexpectedResponse, send_request
from benchmarks.servers import USER, server_of
from tests.support.daemon import Daemon

_CONTENT = b"x" * 1024
_FILES = 1000
_TICKS = os.sysconf("SC_CLK_TCK")

# The client shares the cores with the node, so the scripts precompute as much of each request as possible.
_GET = """
local requests, number, keys = {}, 0, {KEYS}
function init()
  for each = 1, math.max(FILES, #keys) do
    wrk.headers["Authorization"] = "Bearer " .. keys[each % #keys + 1]
    requests[each] = wrk.format("GET", string.format("/v1/files/read/%04d", (each - 1) % FILES))
  end
end
function request()
  number = number % #requests + 1
  return requests[number]
end
"""
_PUT = """
local form, number = nil, 0
function init()
  form = wrk.format("PUT", "/v1/files/written/ROUND/%08d", nil, string.rep("x", 1024))
end
function request()
  number = number + 1
  return string.format(form, number)
end
"""
_OVERWRITE = """
local requests, number = {}, 0
function init()
  for each = 1, FILES do
    requests[each] = wrk.format("PUT", "/v1/files/DIRECTORY/" .. each, nil, string.rep("x", 1024))
  end
end
function request()
  number = number % #requests + 1
  return requests[number]
end
"""
_DONE = """
function done(summary, latency)
  local errors = summary.errors
  local failed = errors.connect + errors.read + errors.write + errors.status + errors.timeout
  print("answers", summary.requests, failed, summary.duration, latency:percentile(99))
end
"""


@dataclass(frozen=True)
class Run:
    """
    The result of one load run.

    :param rate: responses per second.
    :param p99_ms: the 99th percentile latency.
    :param server_microseconds: the CPU time of the server's processes per request.
    :param client_cores: the fraction of a core that ``wrk`` used.
    """

    rate: float
    p99_ms: float
    server_microseconds: float
    client_cores: float


class LoadGenerator:
    """A load generator that sends requests for 1 KiB files to one running node."""

    def __init__(self, node: Daemon) -> None:
        self.node = node
        self._rounds = 0
        self._has_files = False

    def get(self, seconds: int, connections: int = CONNECTIONS, keys: Sequence[str] = ()) -> Run:
        """Send GET requests that cycle through 1,000 files, and through ``keys`` if any are given."""
        if not self._has_files:
            with ThreadPoolExecutor(CONNECTIONS) as threads:
                list(threads.map(self._store, range(_FILES)))
            self._has_files = True
        quoted = ",".join(f'"{key}"' for key in keys or [self.node.keys[USER]])
        return self._run(_GET.replace("FILES", str(_FILES)).replace("KEYS", quoted), seconds, connections)

    def _store(self, number: int) -> None:
        send_request(server_of(self.node), "PUT", f"/v1/files/read/{number:04}", _CONTENT)

    def put(self, seconds: int, connections: int = CONNECTIONS) -> Run:
        """Send PUT requests that create new files."""
        self._rounds += 1
        return self._run(_PUT.replace("ROUND", f"{self.node.port}-{self._rounds}"), seconds, connections)

    def overwrite(self, directory: str, seconds: int) -> Run:
        """Send PUT requests that cycle through 1,000 files in a top-level directory."""
        return self._run(
            _OVERWRITE.replace("FILES", str(_FILES)).replace("DIRECTORY", directory), seconds, CONNECTIONS
        )

    def _run(self, script: str, seconds: int, connections: int) -> Run:
        file = self.node.folder / "load.lua"
        file.write_text(script + _DONE)
        options = ["-t1", f"-c{connections}", f"-d{seconds}", "-s", str(file)]
        headers = ["-H", f"Authorization: Bearer {self.node.keys[USER]}"]
        server_cpu_before, client_cpu_before = cpu_seconds(self.node.pid), _client_seconds()
        output = subprocess.run(
            ["wrk", *options, *headers, self.node.origin], check=True, stdout=subprocess.PIPE, text=True
        ).stdout
        client_cpu, server_cpu = (
            _client_seconds() - client_cpu_before,
            cpu_seconds(self.node.pid) - server_cpu_before,
        )
        responses, failed, duration, p99 = map(float, output.rpartition("answers")[2].split())
        if failed or not responses:
            raise UnexpectedResponse(output)
        return Run(1e6 * responses / duration, p99 / 1e3, 1e6 * server_cpu / responses, 1e6 * client_cpu / duration)


def require_wrk() -> None:
    """
    Check that ``wrk`` is installed.

    :raises SystemExit: ``wrk`` is missing. The message explains how to install it.
    """
    if shutil.which("wrk") is None:
        raise SystemExit("this benchmark needs wrk, which is not installed: apt-get install -y wrk")


def process_tree(pid: int) -> Iterator[int]:
    """Yield the IDs of a process and all its descendants."""
    yield pid
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        for child in children.read_text().split():
            yield from process_tree(int(child))


def cpu_seconds(pid: int) -> float:
    """Return the CPU time used by a process and its descendants."""
    stats = [Path(f"/proc/{each}/stat").read_text() for each in process_tree(pid)]
    fields = [stat.rpartition(")")[2].split() for stat in stats]
    return sum(int(each[11]) + int(each[12]) for each in fields) / _TICKS


def _client_seconds() -> float:
    """Return the CPU time of the reaped child processes. While the servers are running, only ``wrk`` adds to it."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime
