"""
Stores server URLs and API keys by name in ``~/.config/callfs/servers.json``, which only its owner can read.

For scripts, the environment variables ``CALLFS_CLIENT_URL`` and ``CALLFS_CLIENT_KEY`` define the default server.
"""

__lazy_modules__ = ["callfs.runtime.tls_client", "ssl"]

import json
import os
import re
import ssl
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from callfs.client.client import Client
from callfs.client.errors import InvalidLogin
from callfs.migrations.logins import convert_ca_file
from callfs.runtime.portable import local_os, user_directory
from callfs.runtime.tls_client import client_context
from callfs.runtime.variables import describe_leftover

DEFAULT_NAME = "default"
_LOCKS_VARIABLE = "CALLFS_CLIENT_LOCKS"
"""The locks of the enclosing ``callfs lock`` commands, as ``ID@STORE``, separated by spaces."""
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]*")


@dataclass(frozen=True)
class Server:
    """
    A server's URL and API key.

    :param ca_file: a file of certificates to trust in addition to the system's.
    :param address: the ``host:port`` to connect to instead of the URL's. The certificate must still match the URL.
    """

    url: str
    key: str = field(repr=False)
    ca_file: str | None = None
    address: str | None = None

    def client(self, *, timeout_seconds: float = 60.0, patience_seconds: float = 60.0) -> Client:
        """
        Create a client for this server. The parameters are those of :class:`~callfs.client.Client`.

        Under ``callfs lock``, its changes name the locks that are held in this server's store.

        :raises InvalidLogin: the URL, the key or the CA file is invalid.
        """
        try:
            tls = None
            if self.ca_file is not None:
                tls = trusting(self.ca_file)
            address = None if self.address is None else _parse_address(self.address)
            client = Client(
                self.url,
                self.key,
                timeout_seconds=timeout_seconds,
                patience_seconds=patience_seconds,
                tls=tls,
                address=address,
            )
        except (ValueError, OSError) as error:
            raise InvalidLogin(str(error)) from error
        client._inherit_locks(_locks_by_store(os.environ))
        return client


def with_lock(environ: Mapping[str, str], store_id: str, lock_id: str) -> dict[str, str]:
    """Return the environment for a command whose changes in a store must name one more lock."""
    locks = {_LOCKS_VARIABLE: f"{environ.get(_LOCKS_VARIABLE, '')} {lock_id}@{store_id}".lstrip()}
    return {**environ, **locks, "CALLFS_CLIENT_LOCK": ",".join(_locks_by_store(locks)[store_id])}


def _locks_by_store(environ: Mapping[str, str]) -> dict[str, tuple[str, ...]]:
    locks: dict[str, tuple[str, ...]] = {}
    for item in environ.get(_LOCKS_VARIABLE, "").split():
        lock_id, _, store_id = item.partition("@")
        locks[store_id] = (*locks.get(store_id, ()), lock_id)
    return locks


def _parse_address(text: str) -> tuple[str, int]:
    with suppress(ValueError):
        parts = urlsplit(f"//{text}")
        if parts.hostname and parts.port:
            return parts.hostname, parts.port
    raise ValueError(f"the saved address {text!r} is not of the form host:port; log in again")


def trusting(ca_file: str) -> ssl.SSLContext:
    """Return a TLS context that trusts the certificates in a file in addition to the system's."""
    try:
        return client_context(ca_file, ca_text=convert_ca_file(ca_file))
    except (ssl.SSLError, ValueError) as error:
        raise InvalidLogin(f"the CA file {ca_file} contains no certificate in PEM format") from error
    except OSError as error:
        raise InvalidLogin(f"cannot read the CA file {ca_file}: {error.strerror}") from error


def store_path(environ: Mapping[str, str]) -> Path:
    """Return the path of the file that stores the servers."""
    return user_directory(environ, "XDG_CONFIG_HOME", ".config") / "servers.json"


def clean_key(text: str) -> str:
    """Return a key without the surrounding whitespace and byte order mark that an editor may have added."""
    return text.removeprefix("\ufeff").strip()


def load(path: Path) -> dict[str, Server]:
    """
    Read all saved servers. A missing file means that there are none.

    :raises InvalidLogin: the file cannot be read.
    """
    try:
        return {name: Server(**fields) for name, fields in json.loads(path.read_bytes()).items()}
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, TypeError, AttributeError) as error:
        raise InvalidLogin(f"cannot read {path}: {error}. Fix the file, or remove it and log in again") from error


def save(path: Path, servers: Mapping[str, Server]) -> None:
    """Write all servers, replacing the file atomically."""
    local_os.makedirs(path.parent, 0o700, exist_ok=True)
    text = json.dumps({name: asdict(server) for name, server in servers.items()}, indent=2)
    temporary = path.with_suffix(f".{os.getpid()}")
    temporary.unlink(missing_ok=True)
    descriptor = local_os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with open(descriptor, "w") as file:
        file.write(text + "\n")
        file.flush()
        os.fsync(descriptor)
    local_os.replace(temporary, path)


def find_server(name: str, environ: Mapping[str, str]) -> Server:
    """
    Find a server by name.

    :param name: the server's name. If it is empty, use the server from the environment, or else the default server,
        or else the only saved one.
    :raises InvalidLogin: there is no such server.
    """
    url = environ.get("CALLFS_CLIENT_URL")
    if not name and url:
        key = clean_key(environ.get("CALLFS_CLIENT_KEY", ""))
        if not key:
            raise InvalidLogin("CALLFS_CLIENT_URL is set but CALLFS_CLIENT_KEY is not; set it to your API key")
        url, ca_file = url.strip(), environ.get("CALLFS_CLIENT_CA_FILE", "")
        for suffix, value in (("URL", url), ("KEY", key), ("CA_FILE", ca_file)):
            if cause := describe_leftover(value, is_path=suffix == "CA_FILE"):
                raise InvalidLogin(f"the value of CALLFS_CLIENT_{suffix} {cause}; correct the variable")
        return Server(url, key, ca_file or None)
    servers = load(store_path(environ))
    if not servers and name:
        raise InvalidLogin(f"unknown server {name}; add it with 'callfs login --name {name} URL'")
    if not servers:
        raise InvalidLogin("no server is configured; add one with 'callfs login URL'")
    found = servers.get(name or DEFAULT_NAME)
    if found is None and not name and len(servers) == 1:
        found = next(iter(servers.values()))
    if found is None:
        known = ", ".join(sorted(servers))
        raise InvalidLogin(
            f"unknown server {name}; saved servers: {known}"
            if name
            else f"specify a server by name (in a command, as NAME:PATH or with --server); saved servers: {known}"
        )
    return found


def find_login(name: str) -> Server:
    """Like :func:`find_server`, but refuse to use a saved key in place of one that the environment has."""
    if not name and os.environ.get("CALLFS_CLIENT_KEY") and not os.environ.get("CALLFS_CLIENT_URL"):
        raise InvalidLogin("CALLFS_CLIENT_KEY is set but CALLFS_CLIENT_URL is not; set both, or neither")
    return find_server(name, os.environ)


def connect(name: str = "", *, timeout_seconds: float = 60.0, patience_seconds: float = 60.0) -> Client:
    """
    Return a client for a server that ``callfs login`` has saved. The other parameters are those of :class:`Client`.

    :param name: the server's name. Without one, the server is that of ``CALLFS_CLIENT_URL``, ``CALLFS_CLIENT_KEY``
        and ``CALLFS_CLIENT_CA_FILE``, or else the saved server ``default``, or else the only saved one.
    :raises InvalidLogin: there is no such server, or its login is unusable.
    """
    return find_login(name).client(timeout_seconds=timeout_seconds, patience_seconds=patience_seconds)
