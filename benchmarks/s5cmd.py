"""
Ordinary S3 work, as s5cmd does it with 16 workers.

The client's files are in memory, so only the servers use the disk.
"""

import contextlib
import filecmp
import itertools
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

from benchmarks.costs import Cost, compare_costs
from benchmarks.figures import MIB, Figure
from benchmarks.wrk import cpu_seconds

REGION = "us-east-1"
WORKLOADS = {
    "4 KiB": (4 * 1024, 1000),
    "16 KiB": (16 * 1024, 1000),
    "100 KiB": (100 * 1024, 600),
    "1 MiB": (MIB, 128),
    "4 MiB": (4 * MIB, 48),
}
"""The size and the number of the objects in one round."""

_numbers = itertools.count()


class Endpoint:
    """
    An S3 service with the bucket ``bucket``. Successive commands go to its nodes in turn.

    :param nodes: the process ID of each node, by its URL.
    :param credentials: an access key ID and its secret.
    """

    def __init__(self, nodes: Mapping[str, int], credentials: tuple[str, str], ca_file: Path | None = None) -> None:
        self.nodes = nodes
        self.credentials = credentials
        self._urls = itertools.cycle(nodes)
        self._environment = {
            "AWS_ACCESS_KEY_ID": credentials[0],
            "AWS_SECRET_ACCESS_KEY": credentials[1],
            "AWS_REGION": REGION,
            "AWS_EC2_METADATA_DISABLED": "true",
            "PATH": os.environ["PATH"],
        }
        if ca_file is not None:
            self._environment["AWS_CA_BUNDLE"] = str(ca_file)

    def run(self, *arguments: str) -> Cost:
        """Run s5cmd, and return the elapsed time and the CPU time of all nodes."""
        command = ["s5cmd", "--endpoint-url", next(self._urls), "--numworkers=16", "--retry-count=0", *arguments]
        return self.cost_of(
            partial(subprocess.run, command, env=self._environment, check=True, stdout=subprocess.DEVNULL)
        )

    def cost_of(self, work: Callable[[], object]) -> Cost:
        """Do some work, and return the elapsed time and the CPU time of all nodes."""
        cpu, started = self._cpu_seconds(), time.perf_counter()
        work()
        return Cost(time.perf_counter() - started, self._cpu_seconds() - cpu)

    def _cpu_seconds(self) -> float:
        return sum(map(cpu_seconds, self.nodes.values()))

    def succeeds(self, *arguments: str) -> bool:
        """Try a command. A server that is starting may refuse it."""
        with contextlib.suppress(subprocess.CalledProcessError):
            self.run(*arguments)
            return True
        return False

    def copy(self, source: str, *options: str) -> Cost:
        """Copy local files or objects to new keys."""
        return self.run("cp", *options, source, f"s3://bucket/new/{next(_numbers)}/")

    def store(self, source: Path, prefix: str) -> None:
        """Upload the files of a directory, an equal share through each node."""
        commands = [f"cp {file} {prefix}\n" for file in sorted(source.iterdir())]
        script = source.with_name("commands")
        for first in range(len(self.nodes)):
            script.write_text("".join(commands[first :: len(self.nodes)]))
            self.run("run", str(script))

    def download(self, prefix: str, source: Path) -> Cost:
        """Download the objects with a prefix, and compare them with the directory that they came from."""
        target = source.with_name("target")
        cost = self.run("cp", f"{prefix}*", f"{target}/")
        _, different, missing = filecmp.cmpfiles(source, target, os.listdir(source), shallow=False)
        if different or missing:
            raise SystemExit(f"{len(different) + len(missing)} downloaded files differ from the originals")
        shutil.rmtree(target)
        return cost


def stored_prefix(size: int) -> str:
    """Return the prefix under which :func:`transfers` leaves its objects of a size."""
    return f"s3://bucket/{size}/"


def transfers(servers: Mapping[str, Endpoint], labels: Sequence[str], rounds: int) -> Iterator[Figure]:
    """Compare uploads and downloads for some of the :data:`WORKLOADS`."""
    for label in labels:
        size, count = WORKLOADS[label]
        with random_files(size, count) as source:
            for endpoint in servers.values():
                endpoint.store(source, stored_prefix(size))
            gets = {name: partial(each.download, stored_prefix(size), source) for name, each in servers.items()}
            yield from compare_costs(f"GET of {label}", count, "objects", rounds, gets)
            puts = {name: partial(each.copy, f"{source}/*") for name, each in servers.items()}
            yield from compare_costs(f"PUT of {label}", count, "objects", rounds, puts)


@contextlib.contextmanager
def random_files(size: int, count: int) -> Iterator[Path]:
    """Yield a directory in memory that has ``count`` files of random content."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as name:
        directory = Path(name, "source")
        directory.mkdir()
        for number in range(count):
            (directory / f"IMG_{number:05}.jpg").write_bytes(os.urandom(size))
        yield directory
