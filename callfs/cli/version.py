"""
``callfs version``: shows the build, the kind of installation and the libraries that it runs on.

Each library is loaded and asked for its version, because the version that a package was compiled with may differ.
"""

import json
import os
import platform
import sys
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import click

import callfs
from callfs.cli.build_stamp import Build, read_build
from callfs.cli.light import has_server, is_light_wheel
from callfs.runtime.file_status import exists

TREE_MARK = "callfs.cdx.json"
"""The file that only the directory of a self-contained file has. The package and the image keep it elsewhere."""

_KINDS = {
    "self-contained": "self-contained file",
    "debian": "Debian package",
    "container": "container image",
    "light-wheel": "light wheel",
    "source": "source directory",
    "wheel": "Python package",
}


@dataclass(frozen=True)
class Library:
    """
    One copy of a library in this process.

    :param used_by: the package that brings or loads it, if the process can have several copies.
    :param version: ``None`` if it cannot be loaded. ``error`` then says why.
    :param file: the file that has its code, if that is known.
    """

    name: str
    used_by: str | None
    version: str | None
    file: str | None = None
    error: str | None = None


@dataclass(frozen=True)
class Software:
    """
    The program of this process.

    :param kind: a key of :data:`_KINDS`.
    """

    build: Build | None
    kind: str
    directory: Path
    libraries: list[Library]

    def lines(self) -> list[str]:
        """Return the report for people."""
        rows = [
            ("Build", str(self.build or "not recorded")),
            ("Installation", f"{_KINDS[self.kind]} in {self.directory}"),
        ]
        for each in self.libraries:
            text = each.version or f"cannot be loaded: {each.error}"
            label = f"{each.name} ({each.used_by})" if each.used_by else each.name
            rows.append((label, f"{text} in {each.file}" if each.file else text))
        width = max(len(label) for label, _ in rows) + 1
        return [f"callfs {callfs.__version__}", *(f"{label + ':':{width}} {text}" for label, text in rows)]

    def as_json(self) -> dict[str, Any]:
        """Return the report for programs."""
        build = self.build and {
            "revision": self.build.revision,
            "modified": self.build.is_modified,
            "source_time": f"{self.build.source_time:%Y-%m-%dT%H:%M:%SZ}",
        }
        return {
            "version": callfs.__version__,
            "build": build,
            "installation": {"kind": self.kind, "directory": str(self.directory)},
            "libraries": [asdict(each) for each in self.libraries],
        }


@click.command()
@click.option("-v", "--verbose", is_flag=True, help="Also show the build, Python, SQLite, OpenSSL and libpq.")
@click.option("--json", "as_json", is_flag=True, help="Print all of that as one JSON object.")
def version(verbose: bool, as_json: bool) -> None:
    """
    Show the version of this program.

    A build is named by its Git commit, and by the time of the last change to its source. It is not recorded if pip
    or Docker has built the program directly from a Git checkout.

    A running server keeps the libraries that it started with, so restart it after an update.
    """
    if as_json:
        click.echo(json.dumps(inspect_software().as_json()))
    elif verbose:
        click.echo("\n".join(inspect_software().lines()))
    else:
        click.echo(f"callfs {callfs.__version__}")


def inspect_software() -> Software:
    """Load the libraries, and describe this program."""
    python = Library("Python", None, platform.python_version(), os.path.realpath(sys.executable))
    return Software(read_build(), *_installation(), [python, _sqlite(), *_tls_libraries()])


def _installation() -> tuple[str, Path]:
    prefix, parent = Path(sys.prefix).resolve(), Path(callfs.__file__).resolve().parents[1]
    if parent.is_relative_to(prefix):
        if exists(prefix / TREE_MARK):
            return "self-contained", prefix
        if prefix == Path("/usr/lib/callfs"):
            return "debian", prefix
        if prefix == Path("/opt/callfs") and exists(prefix / "bin/entrypoint"):
            return "container", prefix
    if is_light_wheel():
        return "light-wheel", parent
    return "source" if exists(parent / "setup.cfg") else "wheel", parent


def _sqlite() -> Library:
    try:
        import sqlite3
    except ImportError as error:
        return _failed("SQLite", None, error)
    return Library("SQLite", None, sqlite3.sqlite_version)


def _tls_libraries() -> Iterator[Library]:
    """Yield the OpenSSL of Python and of cryptography, and psycopg's libpq, which does not tell that of its own."""
    try:
        import ssl
    except ImportError as error:
        yield _failed("OpenSSL", "Python", error)
    else:
        yield Library("OpenSSL", "Python", _number(ssl.OPENSSL_VERSION))
    if sys.platform != "linux" or not has_server():
        return  # the clients use only Python's
    try:
        from cryptography.hazmat.backends.openssl import backend
    except ImportError as error:
        yield _failed("OpenSSL", "cryptography", error)
    else:
        yield Library("OpenSSL", "cryptography", _number(backend.openssl_version_text()))
    try:
        from psycopg import pq
    except ImportError as error:
        yield _failed("libpq", "psycopg", error)
    else:
        yield Library("libpq", "psycopg", pq.version_pretty(pq.version()))


def _number(text: str) -> str:
    """Return ``3.0.17`` for ``OpenSSL 3.0.17 1 Jul 2025``. A fork, such as LibreSSL, keeps its name."""
    return text.split()[1] if text.startswith("OpenSSL ") else text


def _failed(name: str, used_by: str | None, error: Exception) -> Library:
    return Library(name, used_by, None, error=" ".join(str(error).split()))
