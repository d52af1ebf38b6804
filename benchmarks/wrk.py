"""
Generates load with ``wrk`` (``apt-get install -y wrk``), a low-overhead HTTP client written in C.

It runs with one thread and, by default, 32 connections.
"""

import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from benchmarks.clients import CONNECTIONS, UnexpectedResponse, send_request
from benchmarks.servers import USER, server_of
from benchmarks.subjects import Subject
from tests.support.daemon import Daemon

_CONTENT = b"x" * 1024
_READ_FILES = 10_000
_OVERWRITTEN_FILES = 1000

# The client shares the cores with the node, so the scripts precompute as much of each request as possible.
_GET = """
local requests, number = {}, 0
function init()
  for each = 1, FILES do
    requests[each] = wrk.format("GET", string.format("/v1/files/read/%04d", each - 1))
  end
end
function request()
  number = number % #requests + 1
  return requests[number]
end
"""
_PAUSE = """
function delay()
  return math.random(0, LONGEST_MS)
end
"""
_RANDOM_GET = """
local requests = {}
function init()
  for path in string.gmatch("PATHS", "%S+") do
    requests[#requests + 1] = wrk.format("GET", path)
  end
end
function request()
  return requests[math.random(#requests)]
end
"""
_SEND_EACH = """
local requests, number = {}, 0
function init()
  for target, bearer in string.gmatch("REQUESTS", "(%S+) (%S*) ") do
    local headers = bearer == "" and {} or {Authorization = "Bearer " .. bearer}
    requests[#requests + 1] = wrk.format("METHOD", target, headers, BODY)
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
  form = wrk.format("PUT", "STEM%08d", nil, string.rep("x", SIZE))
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
    """

    rate: float
    p99_ms: float
    server_microseconds: float


class LoadGenerator:
    """A load generator that sends requests for 1 KiB files to one running node."""

    def __init__(self, node: Daemon) -> None:
        self.node = node
        self._rounds = 0
        self._has_files = False

    def get(
        self, seconds: int, connections: int = CONNECTIONS, files: int = _READ_FILES, rate: int | None = None
    ) -> Run:
        """
        Send GET requests that cycle through ``files`` files, which the first call creates.

        :param rate: the approximate requests per second, which then arrive at random times. By default, each
            connection sends its next request without a pause.
        """
        if not self._has_files:
            with ThreadPoolExecutor(CONNECTIONS) as threads:
                list(threads.map(self._store, range(files)))
            self._has_files = True
        pause = "" if rate is None else _PAUSE.replace("LONGEST_MS", str(2 * 1000 * connections // rate))
        return self._run(_GET.replace("FILES", str(files)) + pause, seconds, connections)

    def get_each(self, requests: Sequence[tuple[str, str]], seconds: int) -> Run:
        """Send GET requests that cycle through pairs of a target and a bearer credential, which may be empty."""
        return self._send_each("GET", "nil", requests, seconds)

    def put_each(self, requests: Sequence[tuple[str, str]], seconds: int) -> Run:
        """Like :meth:`get_each`, for PUT requests."""
        return self._send_each("PUT", f'string.rep("x", {len(_CONTENT)})', requests, seconds)

    def _send_each(self, method: str, body: str, requests: Sequence[tuple[str, str]], seconds: int) -> Run:
        script = _SEND_EACH.replace("METHOD", method).replace("BODY", body)
        pairs = "".join(f"{target} {bearer} " for target, bearer in requests)
        return self._run(script.replace("REQUESTS", pairs), seconds, CONNECTIONS)

    def _store(self, number: int) -> None:
        send_request(server_of(self.node), "PUT", f"/v1/files/read/{number:04}", _CONTENT)

    def put(self, seconds: int, connections: int = CONNECTIONS) -> Run:
        """Send PUT requests that create new files."""
        self._rounds += 1
        stem = f"/v1/files/written/{self.node.port}-{self._rounds}/"
        return self._run(_PUT.replace("STEM", stem).replace("SIZE", str(len(_CONTENT))), seconds, connections)

    def overwrite(self, directory: str, seconds: int) -> Run:
        """Send PUT requests that cycle through 1,000 files in a top-level directory."""
        script = _OVERWRITE.replace("FILES", str(_OVERWRITTEN_FILES)).replace("DIRECTORY", directory)
        return self._run(script, seconds, CONNECTIONS)

    def _run(self, script: str, seconds: int, connections: int) -> Run:
        headers = ["-H", f"Authorization: Bearer {self.node.keys[USER]}"]
        cpu_before = cpu_seconds(self.node.pid)
        responses, rate, p99_ms = _wrk(self.node.origin, headers, script, seconds, connections)
        return Run(rate, p99_ms, 1e6 * (cpu_seconds(self.node.pid) - cpu_before) / responses)


def get_rate(subject: Subject, names: Sequence[str], seconds: int, connections: int = CONNECTIONS) -> float:
    """Return the rate of GETs for files that are chosen at random."""
    script = _RANDOM_GET.replace("PATHS", " ".join(f"{subject.prefix}/{name}" for name in names))
    return _wrk(subject.url, subject.header_options, script, seconds, connections)[1]


def get_cost(pid: int, subject: Subject, names: Sequence[str], seconds: int) -> float:
    """Return the microseconds of CPU time that such a GET costs a process and its descendants."""
    script = _RANDOM_GET.replace("PATHS", " ".join(f"{subject.prefix}/{name}" for name in names))
    cpu_before = cpu_seconds(pid)
    responses, _, _ = _wrk(subject.url, subject.header_options, script, seconds, CONNECTIONS)
    return 1e6 * (cpu_seconds(pid) - cpu_before) / responses


def put_rate(subject: Subject, stem: str, size: int, seconds: int, connections: int) -> float:
    """Return the rate of PUTs that create files whose names start with ``stem``."""
    script = _PUT.replace("STEM", f"{subject.prefix}/{stem}-").replace("SIZE", str(size))
    return _wrk(subject.url, subject.header_options, script, seconds, connections)[1]


def _wrk(
    url: str, headers: Sequence[str], script: str, seconds: int, connections: int
) -> tuple[float, float, float]:
    """Run a script. Return the number of responses, their rate, and the 99th percentile latency in milliseconds."""
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as file:
        print(script + _DONE, file=file, flush=True)
        options = ["-t1", f"-c{connections}", f"-d{seconds}", "-s", file.name, *headers]
        output = subprocess.run(["wrk", *options, url], check=True, stdout=subprocess.PIPE, text=True).stdout
    responses, failed, duration, p99 = map(float, output.rpartition("answers")[2].split())
    if failed or not responses:
        raise UnexpectedResponse(output)
    return responses, 1e6 * responses / duration, p99 / 1e3


def process_tree(pid: int) -> Iterator[int]:
    """Yield the IDs of a process and all its descendants."""
    yield pid
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        for child in children.read_text().split():
            yield from process_tree(int(child))


def cpu_seconds(pid: int) -> float:
    """Return the CPU time used by a process and its descendants."""
    # Linux's result of clock_getcpuclockid(3). /proc counts only in steps of 10 ms.
    return sum(time.clock_gettime(~each << 3 | 2) for each in process_tree(pid))
