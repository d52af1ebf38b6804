"""Measures SFTP: large and small transfers beside other servers, the node's memory, and the delay of HTTP GETs."""

import filecmp
import itertools
import os
import shutil
import statistics
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from pathlib import Path

from benchmarks.clients import UnexpectedResponse
from benchmarks.figures import GIB, MIB, Figure, Scale, compare, interleave, interleave_pair
from benchmarks.large import make_source
from benchmarks.sftp_servers import Cost, Session, SftpServer, callfs, conch, sshd
from benchmarks.subjects import CALLFS, NEW_CONFIGURATION, WITHOUT_SCRUB
from benchmarks.wrk import LoadGenerator
from tests.support.daemon import Daemon
from tests.support.sftp import connect

_CONCH, _SSHD = "minimal Conch", "OpenSSH"
_SETTINGS = {**NEW_CONFIGURATION, **WITHOUT_SCRUB}
_SMALLER_BYTES = 16 * MIB
_MAX_THROUGHPUT_ROUNDS = 5
_GETS_PER_SECOND = 500
"""About a tenth of what a node serves on two cores."""
_READ_FILES = 1000
_FILES_PER_DIRECTORY = 100


def measure_large(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare the throughput and the CPU time of one upload and one download with those of the other servers."""
    source = make_source(directory / "source", scale.large_bytes // 8)
    size = source.stat().st_size

    def round_trip(server: SftpServer, session: Session, file: Path) -> dict[str, Cost]:
        remote = f"{server.root}/big"
        upload = session.run("put", file, remote)
        os.sync()  # sshd does not sync, so its download would pay for the write-back
        download = _download(session, remote, file, keeps_content=server.keeps_content)
        session.run("rm", remote)
        return {"upload": upload, "download": download}

    with ExitStack() as stack:
        servers = {
            CALLFS: stack.enter_context(callfs(directory / "callfs", _SETTINGS))[1],
            _CONCH: stack.enter_context(conch(directory / "conch")),
            _SSHD: stack.enter_context(sshd(directory / "sshd")),
        }
        warm_up, measures = make_source(directory / "warm-up", _SMALLER_BYTES), {}
        for name, server in servers.items():
            session = stack.enter_context(server.session())
            round_trip(server, session, warm_up)  # the first transfer of an sshd session is much slower
            measures[name] = partial(round_trip, server, session, source)
        results = interleave(min(scale.rounds, _MAX_THROUGHPUT_ROUNDS), measures)
    for direction in ("upload", "download"):
        costs = {name: [each[direction] for each in rounds] for name, rounds in results.items()}
        rates = {name: [size / MIB / cost.seconds for cost in rounds] for name, rounds in costs.items()}
        title = f"SFTP {direction} of {size // MIB:,} MiB"
        figure = compare(f"{title}, vs. {_CONCH}", (rates[CALLFS], rates[_CONCH]), "MiB/s", _CONCH)
        yield replace(figure, detail=f"{figure.detail}; target: at least 0.7")
        yield compare(f"{title}, vs. {_SSHD}", (rates[CALLFS], rates[_SSHD]), "MiB/s", _SSHD)
        for name, rounds in costs.items():
            cpu = [cost.cpu_seconds * GIB / size for cost in rounds]
            detail = f"rounds from {min(cpu):.1f} to {max(cpu):.1f}"
            yield Figure(f"CPU of an SFTP {direction}, {name}", statistics.median(cpu), detail, "s/GiB")


def _download(session: Session, remote: str, source: Path, *, keeps_content: bool = True) -> Cost:
    """Download a file that was uploaded from ``source``, and verify it."""
    copy = source.with_name("copy")
    cost = session.run("get", remote, copy)
    if copy.stat().st_size != source.stat().st_size or (keeps_content and not _is_same(source, copy)):
        raise UnexpectedResponse(f"the download of {remote} differs from what was uploaded")
    copy.unlink()
    return cost


def _is_same(one: Path, another: Path) -> bool:
    filecmp.clear_cache()
    return filecmp.cmp(one, another, shallow=False)


def measure_memory(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare the peak memory for a large transfer with that for a small one, each on a new single-process node."""
    sizes = (scale.large_bytes // 4, _SMALLER_BYTES)
    large, small = (_peaks(directory / str(size), size) for size in sizes)
    for name, (before, peak) in large.items():
        detail = f"{peak:.0f} MiB (from {before:.0f}) vs. {small[name][1]:.0f} MiB (from {small[name][0]:.0f})"
        title = f"peak memory, SFTP {name} of {sizes[0] // MIB:,} vs. {sizes[1] // MIB} MiB"
        yield Figure(title, peak / small[name][1], detail)


def _peaks(directory: Path, size: int) -> dict[str, tuple[float, float]]:
    """Return the resident MiB before each kind of transfer, and their peak during it."""
    directory.mkdir()
    source = make_source(directory / "source", size)
    peaks = {}
    with callfs(directory / "callfs", WITHOUT_SCRUB) as (node, server), server.session() as session:
        transfers: dict[str, Callable[[], object]] = {
            "streamed upload": partial(session.run, "put", source, "/streamed"),
            "download": partial(_download, session, "/streamed", source),
            "staged upload": partial(_upload_backward, node, source, "/staged"),
        }
        for name, transfer in transfers.items():
            before = node.resident_bytes()
            node.forget_peak()
            transfer()
            peaks[name] = (before / MIB, node.resident_bytes(peak=True) / MIB)
        _download(session, "/staged", source)
    return peaks


def _upload_backward(node: Daemon, source: Path, remote: str) -> None:
    """Write a file's blocks from the last to the first, which ``sftp`` cannot do."""
    with closing(connect(node)) as client, client.opened(remote, "wb") as file, source.open("rb") as local:
        file.set_pipelined(True)
        for offset in reversed(range(0, source.stat().st_size, MIB)):
            file.seek(offset)
            file.write(os.pread(local.fileno(), MIB, offset))


def measure_latency(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare the 99th percentile of GETs of 1 KiB during back-to-back large transfers with that without."""
    source = make_source(directory / "source", scale.large_bytes // 8)
    with callfs(directory / "callfs", _SETTINGS) as (node, server), server.session() as session:
        load = LoadGenerator(node)
        load.get(1, files=_READ_FILES)  # creates the files, and starts and warms up the workers
        session.run("put", source, "/big")

        def p99_ms() -> float:
            return load.get(scale.seconds + 1, files=_READ_FILES, rate=_GETS_PER_SECOND).p99_ms

        def during(*command: Path | str) -> float:
            is_done = threading.Event()

            def repeat() -> None:
                while not is_done.is_set():
                    session.run(*command)

            with ThreadPoolExecutor(1) as thread:
                transfers = thread.submit(repeat)
                try:
                    return p99_ms()
                finally:
                    is_done.set()
                    transfers.result()

        copy = directory / "download"
        measures = {
            "upload": partial(during, "put", source, "/big"),
            "none": p99_ms,
            "download": partial(during, "get", "/big", copy),
        }
        results = interleave(scale.rounds, measures)
    if not _is_same(source, copy):
        raise UnexpectedResponse("the download of /big differs from what was uploaded")
    for direction in ("upload", "download"):
        title = f"99th percentile of {_GETS_PER_SECOND} GETs/s during an SFTP {direction}"
        figure = compare(title, (results[direction], results["none"]), "ms", "no transfer")
        yield replace(figure, detail=f"{figure.detail}; target: at most 3")


def measure_small(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare ``put -r`` of 1 KiB files with sshd, which does not sync them."""
    tree, copy, count = directory / "tree", directory / "copy", scale.small_files // 100
    names = [f"{number // _FILES_PER_DIRECTORY}/{number}" for number in range(count)]
    for name in names:
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        (tree / name).write_bytes(os.urandom(1024))
    rounds, numbers = min(scale.rounds, _MAX_THROUGHPUT_ROUNDS), itertools.count()

    def put(server: SftpServer) -> float:
        remote = f"{server.root}/tree-{next(numbers)}"
        with server.session() as session:
            seconds = session.run("put -r", tree, remote).seconds
            session.run("get -r", remote, copy)
        if not all((copy / name).is_file() and _is_same(tree / name, copy / name) for name in names):
            raise UnexpectedResponse(f"the download of {remote} differs from what was uploaded")
        shutil.rmtree(copy)
        return count / seconds

    with callfs(directory / "callfs", _SETTINGS) as (_, ours), sshd(directory / "sshd") as theirs:
        rates = interleave_pair(rounds, partial(put, ours), partial(put, theirs))
    yield compare(f"SFTP upload of {count} files of 1 KiB, vs. {_SSHD}", rates, "files/s", _SSHD)
