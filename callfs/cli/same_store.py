"""Decides whether a login and a node's configuration lead to the same store."""

from contextlib import suppress
from typing import NamedTuple
from urllib.parse import urlsplit

from callfs.cli.connect import administrator_client
from callfs.client import CallFSError, Client
from callfs.client.daemon import DaemonFailure
from callfs.client.servers import Server
from callfs.config.addresses import default_base_url
from callfs.config.schema import Config

_TIMEOUT_SECONDS = 5.0
_LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "::1")


class _Store(NamedTuple):
    """
    The identity of a running store, which is the same on all its nodes.

    :param epoch: separates a restored copy from its original, whose ID it keeps.
    """

    id: str | None
    epoch: str | None


def is_same_store(config: Config, login: Server) -> bool:
    """
    Return whether a login is known to lead to the store of a configuration.

    An address can hide any store, so the daemons are asked first. If the server does not answer or refuses the key,
    the address must be enough, because that is when an administrator needs the commands on the node.
    """
    remote = local = None
    with suppress(CallFSError), login.client(timeout_seconds=_TIMEOUT_SECONDS, patience_seconds=0) as client:
        remote = _ask(client)
    if remote is None:
        return _is_own_address(config, login)
    with suppress(CallFSError, DaemonFailure), administrator_client(config, _TIMEOUT_SECONDS) as client:
        local = _ask(client)
    return local == remote  # a stopped node may hold a restored copy


def _ask(client: Client) -> _Store:
    page = client.changes(client.me().path, rescan=True)
    return _Store(page.store_id, page.epoch)


def _is_own_address(config: Config, login: Server) -> bool:
    own = [default_base_url(config.server.listen_addr, "https" if config.tls else "http")]
    if not config.server.trial:  # its public URL leads to the original
        own.append(config.external_url)
    with suppress(ValueError):
        return _location(login.url) in map(_location, own)
    return False


def _location(url: str) -> tuple[str | None, int, str]:
    parts = urlsplit(url)
    host = "localhost" if parts.hostname in _LOOPBACK_HOSTS else parts.hostname
    return host, parts.port or (443 if parts.scheme == "https" else 80), parts.path.rstrip("/")
