"""Compares the rates of the WebSocket, small tus uploads, ZIP archives and ``callfs ls`` with the last release."""

import contextlib
import io
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path

from benchmarks.clients import download
from benchmarks.figures import MIB, Figure, Scale, compare, interleave
from benchmarks.interfaces.base import Files, Interface, Stopwatch
from benchmarks.interfaces.programs import CommandLine
from benchmarks.interfaces.protocols import Connection, Request, Rest, Tus, TusInOneRequest, WebSocket
from benchmarks.released import versions
from benchmarks.servers import daemon, server_of
from benchmarks.subjects import CALLFS
from tests.support.daemon import Daemon
from tests.support.releases import PREVIOUS_RELEASE

_SETTINGS = {"backend": {"inline_max_size": "auto"}}
"""Without a trash, each round reuses the pages that the previous one has freed."""
_LARGE_BYTES = 96 * MIB
"""A size below the default of ``max_websocket_upload_bytes``."""


class _Archive(Interface):
    """The download of a directory as a ZIP archive."""

    def read(self, files: Files, directory: str) -> None:
        """See :class:`Interface`. The timed download is discarded, and a second one is verified."""
        server, target = server_of(self.node), f"/v1/files{directory}?archive=zip"
        with self.stopwatch.running():
            download(server, target, sum(map(len, files.contents.values())))
        with contextlib.closing(Connection(server)) as connection:
            _, body = connection.send(Request("GET", target))
        with zipfile.ZipFile(io.BytesIO(body)) as archive:
            files.check_contents(archive.read(each) for each in archive.infolist() if not each.is_dir())


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure one client at a time, on SQLite. Higher is better."""
    large = Files.create(directory / "large", 1, _LARGE_BYTES)
    small = Files.create(directory / "small", 100, 20 * 1024)
    few = Files.create(directory / "few", 10, 1024)
    rows: dict[str, tuple[type[Interface], str, Files, float, str]] = {
        "WebSocket upload": (WebSocket, "store", large, _LARGE_BYTES / MIB, "MiB/s"),
        "WebSocket download": (WebSocket, "read", large, _LARGE_BYTES / MIB, "MiB/s"),
        "tus upload of 20 KiB, POST and PATCH": (Tus, "store", small, len(small.contents), "files/s"),
        "tus upload of 20 KiB, one POST": (TusInOneRequest, "store", small, len(small.contents), "files/s"),
        "large ZIP archive": (_Archive, "read", large, _LARGE_BYTES / MIB, "MiB/s"),
        "callfs ls": (CommandLine, "list", few, 1, "commands/s"),
    }
    with contextlib.ExitStack() as stack:
        nodes = {
            version: stack.enter_context(daemon(directory / version, _SETTINGS, environment))[0]
            for version, environment in versions(directory).items()
        }
        for number, (name, (kind, operation, files, amount, unit)) in enumerate(rows.items()):
            timers = {
                version: stack.enter_context(_timer(node, kind, operation, files, f"/{number}"))
                for version, node in nodes.items()
            }
            seconds = interleave(scale.load_rounds, timers)
            new, old = ([amount / each for each in seconds[version]] for version in (CALLFS, PREVIOUS_RELEASE))
            yield compare(name, (new, old), unit, PREVIOUS_RELEASE)


@contextlib.contextmanager
def _timer(
    node: Daemon, kind: type[Interface], operation: str, files: Files, directory: str
) -> Iterator[Callable[[], float]]:
    """Yield a function that returns the seconds that an operation takes. It has already run once."""
    stopwatch = Stopwatch([node.pid])
    with kind(node, stopwatch) as interface, Rest(node, stopwatch) as rest:

        def seconds() -> float:
            cost = interface.run(operation, files, directory)
            if operation == "store":
                rest.read(files, directory)
                rest.delete(files, directory)
            return cost.seconds

        if operation != "store":
            rest.store(files, directory)
        seconds()
        yield seconds
