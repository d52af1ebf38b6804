"""Compares the CPU time of ``callfs healthcheck`` with that of the last release. Lower is better."""

import configparser
import contextlib
import resource
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from benchmarks.figures import Figure, Scale, compare, interleave_pair
from tests.support.daemon import Daemon
from tests.support.forking import child_environment
from tests.support.releases import PREVIOUS_RELEASE, extract_release

_SCRIPT = "import re, sys; from {} import {}; sys.exit({}())"
"""The equivalent of the script that pip installs for the package and the container."""


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Check a node repeatedly, as a container runtime does. Both versions have compiled bytecode."""
    versions = Path(__file__).parent.parent, extract_release(directory)
    for protocol in ("HTTP", "HTTPS"):
        (directory / protocol).mkdir()
        with contextlib.closing(Daemon(directory / protocol, secure=protocol == "HTTPS")) as node:
            node.start()
            new, old = (partial(_milliseconds, code, node.folder, directory) for code in versions)
            new(), old()
            times = interleave_pair(scale.load_rounds, new, old)
            yield compare(f"CPU per healthcheck, {protocol}", times, "ms", PREVIOUS_RELEASE)


def _milliseconds(code: Path, node_directory: Path, scratch: Path) -> float:
    setup = configparser.ConfigParser()
    setup.read(code / "setup.cfg")
    module, function = setup["options.entry_points"]["console_scripts"].partition("=")[2].strip().split(":")
    command = [sys.executable, "-c", _SCRIPT.format(module, function, function), "healthcheck"]
    environment = child_environment(
        {"PYTHONPATH": str(code), "PYTHONPYCACHEPREFIX": str(scratch / "bytecode"), "TMPDIR": str(scratch)}
    )
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    output = subprocess.run(command, cwd=node_directory, env=environment, check=True, capture_output=True).stdout
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    assert output == b"ready\n"
    return 1000 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)
