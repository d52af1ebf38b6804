"""Measures an editor's save by rename in a small and in a large directory. Lower is better."""

import itertools
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from benchmarks.clients import send_request
from benchmarks.figures import Figure, Scale, compare, interleave_pair
from benchmarks.pages import fill
from benchmarks.servers import Server, daemon
from tests.support.releases import PREVIOUS_RELEASE, extract_release

_SIBLINGS = (10_000, 10)
_SAVES = 20
_CONTENT = b"x" * 20_000
_HISTORY = b'{"history": {"keep": 604800, "overwrites": true}}'

_numbers = itertools.count()


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Send Word's four requests over WebDAV, one at a time, to this version and to the last release."""
    released = {"PYTHONPATH": str(extract_release(directory))}
    for version, environment in (("this version", {}), (PREVIOUS_RELEASE, released)):
        with daemon(directory / version.replace(" ", "-"), {}, environment) as (node, server):
            for count in _SIBLINGS:
                fill(node, f"/{count}", count)
                node.start()
                send_request(server, "PUT", f"/dav/{count}/report.docx", _CONTENT)
                send_request(server, "PATCH", f"/v1/policy/{count}", _HISTORY)
            times = interleave_pair(scale.load_rounds, *(partial(_save, server, f"/dav/{n}") for n in _SIBLINGS))
        yield compare(f"save among {_SIBLINGS[0]:,} files, {version}", times, "ms", f"among {_SIBLINGS[1]}")


def _save(server: Server, directory: str) -> float:
    document, started = f"{directory}/report.docx", time.perf_counter()
    for number in itertools.islice(_numbers, _SAVES):
        temporary, backup = f"{directory}/~WRD{number:04}.tmp", f"{directory}/~WRL{number:04}.tmp"
        send_request(server, "PUT", temporary, _CONTENT)
        send_request(server, "MOVE", document, headers=f"Destination: {backup}\r\n")
        send_request(server, "MOVE", temporary, headers=f"Destination: {document}\r\n")
        send_request(server, "DELETE", backup)
    return 1e3 * (time.perf_counter() - started) / _SAVES
