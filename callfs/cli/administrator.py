"""Connects an administrator's command to a server from ``callfs login``, or to the daemon of a configuration."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from callfs.cli.connect import administrator_client
from callfs.cli.files.failures import UsageFailure, hint, report_failures
from callfs.cli.light import has_server
from callfs.cli.options import config_option, config_path, load_configuration, server_option
from callfs.client import AuthenticationFailed, CallFSError, Client, PermissionDenied, servers

if TYPE_CHECKING:
    from callfs.config.schema import Config

_ADVICE = "log in with an administrator's key, or run the command on a node with -c FILE"


def server_options[F: Callable[..., Any]](function: F) -> F:
    """Add the options ``--server`` and ``--config``."""
    option = server_option("Use this server from `callfs login`.", expose_value=True)
    return config_option(option(function))


def uses_configuration(server: str) -> bool:
    """Return whether a command addresses the daemon of a configuration instead of a saved server."""
    if config_path() is not None:
        if server:
            raise UsageFailure("specify either --config or --server, not both")
        return True
    has_login = server or os.environ.get("CALLFS_CLIENT_URL") or servers.load(servers.store_path(os.environ))
    return not has_login and has_configuration()


def has_configuration() -> bool:
    """Return whether a node's configuration is found without ``-c``. The light wheel does not look for one."""
    if not has_server():
        return False
    from callfs.config.files import find_file

    return find_file(None, Path.cwd()) is not None or "CALLFS_AUTH__INTERNAL_PROXY_SECRET" in os.environ


@contextmanager
def connected(command: str, server: str, advice: str = _ADVICE) -> Iterator[Client]:
    """
    Provide a client for the selected server, and report any error in the block.

    :param advice: added to the message if a server denies permission.
    """
    with report_failures(command):
        if uses_configuration(server):
            with local_client(load_configuration(config_path(), warn=False).config) as client:
                yield client
        else:
            with server_client(server, advice) as client:
                yield client


@contextmanager
def local_client(config: Config, timeout_seconds: float | None = None) -> Iterator[Client]:
    """Provide a client for the daemon of a configuration. See :func:`callfs.cli.connect.administrator_client`."""
    with administrator_client(config, timeout_seconds) as client:
        try:
            yield client
        except AuthenticationFailed:
            raise CallFSError(
                f"the daemon at {client.url} does not use this configuration; select its file with -c"
            ) from None


@contextmanager
def server_client(server: str, advice: str = _ADVICE) -> Iterator[Client]:
    """
    Provide a client for a server from ``callfs login``, or for that in the environment.

    The server is named on standard error if the user may have meant the local node.
    """
    if not server and not os.environ.get("CALLFS_CLIENT_URL"):
        saved = servers.load(servers.store_path(os.environ))
        if len(saved) > 1 and servers.DEFAULT_NAME not in saved:
            raise UsageFailure(f"specify a server with --server; saved servers: {', '.join(sorted(saved))}")
    with hint(PermissionDenied, advice), servers.find_server(server, os.environ).client() as client:
        if not server and has_configuration():
            click.echo(f"Target: the server {client.url}; use -c FILE for the local node", err=True)
        yield client
