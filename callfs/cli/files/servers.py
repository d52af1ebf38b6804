"""
Stores server URLs and API keys by name in ``~/.config/callfs/servers.json``, which only its owner can read.

For scripts, the environment variables ``CALLFS_CLIENT_URL`` and ``CALLFS_CLIENT_KEY`` define the default server.
"""

from __future__ import annotations

import codecs
import json
import os
import re
import ssl
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import lru_cache
from pathlib import Path
from typing import BinaryIO
from urllib.parse import urlsplit

import click

from callfs.cli.files.failures import UsageFailure
from callfs.client import Client

DEFAULT_NAME = "default"
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]*")


@dataclass(frozen=True)
class Server:
    """
    A server's URL and API key.

    :param ca_file: a file of certificates to trust in addition to the system's.
    :param address: the ``host:port`` to connect to instead of the URL's. The certificate must still match the URL.
    """

    url: str
    key: str
    ca_file: str | None = None
    address: str | None = None

    def client(self, timeout_seconds: float | None = None) -> Client:
        """
        Create a client for this server.

        :param timeout_seconds: if given, requests fail after this time and are not retried.
        :raises UsageFailure: the URL, the key or the CA file is invalid.
        """
        try:
            tls = None
            if self.ca_file is not None:
                tls = trusting(self.ca_file)
            address = None if self.address is None else _parse_address(self.address)
            if timeout_seconds is None:
                return Client(self.url, self.key, tls=tls, address=address)
            return Client(
                self.url, self.key, timeout_seconds=timeout_seconds, patience_seconds=0, tls=tls, address=address
            )
        except (ValueError, OSError) as error:
            raise UsageFailure(str(error)) from error


def _parse_address(text: str) -> tuple[str, int]:
    with suppress(ValueError):
        parts = urlsplit(f"//{text}")
        if parts.hostname and parts.port:
            return parts.hostname, parts.port
    raise ValueError(f"the saved address {text!r} is not of the form host:port; log in again")


def trusting(ca_file: str) -> ssl.SSLContext:
    """Return a TLS context that trusts the certificates in a file in addition to the system's."""
    tls = ssl.create_default_context()
    try:
        try:
            tls.load_verify_locations(ca_file)
        except ssl.SSLError:
            # OpenSSL cannot read UTF-16, which Windows editors and PowerShell write.
            data = Path(ca_file).read_bytes()
            text = data.decode(json.detect_encoding(data), "ignore")
            tls.load_verify_locations(cadata=text.encode("ascii", "ignore").decode())
    except (ssl.SSLError, ValueError) as error:
        raise UsageFailure(f"the CA file {ca_file} contains no certificate in PEM format") from error
    except OSError as error:
        raise UsageFailure(f"cannot read the CA file {ca_file}: {error.strerror}") from error
    return tls


def store_path(environ: Mapping[str, str]) -> Path:
    """Return the path of the file that stores the servers."""
    base = environ.get("XDG_CONFIG_HOME") or os.path.join(environ.get("HOME") or os.path.expanduser("~"), ".config")
    return Path(base) / "callfs" / "servers.json"


def clean_key(text: str) -> str:
    """Return a key without the surrounding whitespace and byte order mark that an editor may have added."""
    return text.removeprefix("\ufeff").strip()


def read_secret(label: str, *, confirm: bool = False) -> str:
    """
    Prompt for a secret, or read the next line of standard input if that is not a terminal.

    :raises UsageFailure: the line is empty or its encoding is unknown.
    """
    if sys.stdin.isatty():
        return str(click.prompt(label, hide_input=True, confirmation_prompt=confirm, err=True))
    try:
        text = next(_decoded_lines(sys.stdin.buffer), "").removeprefix("\ufeff").rstrip("\r\n")
    except UnicodeDecodeError:
        raise UsageFailure(f"{label}: standard input is neither UTF-8 nor UTF-16; save the file as UTF-8") from None
    if not text:
        raise UsageFailure(f"{label}: standard input is empty; pipe it in, or run the command in a terminal")
    return text


@lru_cache(maxsize=1)
def _decoded_lines(stream: BinaryIO) -> Iterator[str]:
    """Yield the lines of a stream in the encoding of its first line. All calls for a stream share one iterator."""
    data, line = stream.readline(), ""
    encoding = json.detect_encoding(data)
    decoder = codecs.getincrementaldecoder(encoding)()
    while data:
        line += decoder.decode(data)
        if line.endswith("\n"):
            yield line
            line = ""
        data = stream.read(1)  # the writer may keep the pipe open after a line
    # A tool such as head cuts UTF-16 in the middle of the newline character.
    yield line + decoder.decode(b"", encoding.startswith("utf-8"))


def load(path: Path) -> dict[str, Server]:
    """
    Read all saved servers. A missing file means that there are none.

    :raises UsageFailure: the file cannot be read.
    """
    try:
        return {name: Server(**fields) for name, fields in json.loads(path.read_bytes()).items()}
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, TypeError, AttributeError) as error:
        raise UsageFailure(f"cannot read {path}: {error}. Fix the file, or remove it and log in again") from error


def save(path: Path, servers: Mapping[str, Server]) -> None:
    """Write all servers, replacing the file atomically."""
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    saved = {name: asdict(server) for name, server in servers.items()}
    for fields in saved.values():
        if fields["address"] is None:
            del fields["address"]  # older versions reject a file with an unknown field
    text = json.dumps(saved, indent=2)
    temporary = path.with_suffix(f".{os.getpid()}")
    temporary.unlink(missing_ok=True)
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with open(descriptor, "w") as file:
        file.write(text + "\n")
        file.flush()
        os.fsync(descriptor)
    temporary.replace(path)


def find_server(name: str, environ: Mapping[str, str]) -> Server:
    """
    Find a server by name.

    :param name: the server's name. If it is empty, use the server from the environment, or else the default server,
        or else the only saved one.
    :raises UsageFailure: there is no such server.
    """
    url = environ.get("CALLFS_CLIENT_URL")
    if not name and url:
        key = clean_key(environ.get("CALLFS_CLIENT_KEY", ""))
        if not key:
            raise UsageFailure("CALLFS_CLIENT_URL is set but CALLFS_CLIENT_KEY is not; set it to your API key")
        return Server(url, key, environ.get("CALLFS_CLIENT_CA_FILE") or None)
    servers = load(store_path(environ))
    if not servers and name:
        raise UsageFailure(f"unknown server {name}; add it with 'callfs login --name {name} URL'")
    if not servers:
        raise UsageFailure("no server is configured; add one with 'callfs login URL'")
    found = servers.get(name or DEFAULT_NAME)
    if found is None and not name and len(servers) == 1:
        found = next(iter(servers.values()))
    if found is None:
        known = ", ".join(sorted(servers))
        raise UsageFailure(
            f"unknown server {name}; saved servers: {known}"
            if name
            else f"specify a server as NAME:PATH or with --server; saved servers: {known}"
        )
    return found
