"""Connects an administrator's command to a server from ``callfs login``, or to the daemon of a configuration."""

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from callfs.cli.connect import administrator_client
from callfs.cli.files.failures import UsageFailure, hint, report_failures
from callfs.cli.light import has_server
from callfs.cli.options import config_option, config_path, load_configuration, server_option
from callfs.client import AuthenticationFailed, CallFSError, Client, PermissionDenied, servers
from callfs.runtime.portable import quote

if TYPE_CHECKING:
    from callfs.config.loader import LoadedConfig
    from callfs.config.schema import Config

_ADVICE = "log in with an administrator's key, or run the command on a node with -c FILE"
_SECRET_VARIABLE = "CALLFS_AUTH__INTERNAL_PROXY_SECRET"  # noqa: S105  # nosec B105


def server_options[F: Callable[..., Any]](function: F) -> F:
    """Add the options ``--server`` and ``--config``."""
    option = server_option("Use this server from `callfs login`.", expose_value=True)
    return config_option(option(function))


def uses_configuration(server: str, prefers_node: bool = False) -> bool:
    """
    Return whether a command addresses the daemon of a configuration instead of a saved server.

    This is the one rule for all commands that can do both. An option decides, or else whichever of the two exists.
    If both exist, they must lead to the same store.

    :param prefers_node: whether to reach that store through the configuration, because the command may need it.
    :raises UsageFailure: the target is ambiguous.
    """
    if config_path() is not None:
        if server:
            raise UsageFailure("specify either --config or --server, not both")
        return True
    if server or not has_configuration():
        return False
    logins = _default_logins()
    if not logins:
        return True
    if (loaded := _usable_configuration(logins)) is None:
        return False
    from callfs.cli.same_store import is_same_store

    others = {name: login for name, login in logins.items() if not is_same_store(loaded.config, login)}
    if others:
        raise _ambiguous(loaded.path, others)
    return prefers_node


def _default_logins() -> dict[str, servers.Server]:
    """Return the logins that a command without ``--server`` could mean, by name. The environment's has none."""
    if os.environ.get("CALLFS_CLIENT_URL"):
        return {"": servers.find_server("", os.environ)}
    saved = servers.load(servers.store_path(os.environ))
    return {servers.DEFAULT_NAME: saved[servers.DEFAULT_NAME]} if servers.DEFAULT_NAME in saved else saved


def _usable_configuration(logins: Mapping[str, servers.Server]) -> LoadedConfig | None:
    """
    Load the configuration that is found without ``-c``.

    :return: ``None`` if this user may not read the file, or if it belongs to another program.
    :raises UsageFailure: it is a node's, but invalid, so that its store is unknown.
    """
    from callfs.config.files import find_file
    from callfs.config.loader import load
    from callfs.config.sources import ConfigurationError

    with suppress(ConfigurationError):
        return load(None, os.environ, Path.cwd())
    path = find_file(None, Path.cwd())
    try:
        is_of_node = _SECRET_VARIABLE in os.environ or (path and b"internal_proxy_secret" in path.read_bytes())
    except OSError:
        is_of_node = False
    if is_of_node:
        raise _ambiguous(path, logins)
    click.echo(f"Target: the server from the login, because you cannot use {path}", err=True)
    return None


def _ambiguous(path: Path | None, logins: Mapping[str, servers.Server]) -> UsageFailure:
    name, login = next(iter(logins.items()))
    for_node = f"add -c {quote(str(path))}" if path else "add -c with an empty YAML file"
    if name:
        for_server = f"add --server {name}"
    else:
        for_node += ", or unset CALLFS_CLIENT_URL"
        for_server = "save it with 'callfs login' and add --server NAME"
    return UsageFailure(
        f"this could mean the local node or the server {login.url}, so nothing was done. "
        f"For the node, {for_node}. For the server, {for_server}"
    )


def has_configuration() -> bool:
    """Return whether a node's configuration is found without ``-c``. The light wheel does not look for one."""
    if not has_server():
        return False
    from callfs.config.files import find_file

    return find_file(None, Path.cwd()) is not None or _SECRET_VARIABLE in os.environ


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
        except AuthenticationFailed as error:
            if "auth.internal_proxy_secret" in str(error):
                raise CallFSError(str(error)) from None  # it has its own advice
            raise CallFSError(
                f"the daemon at {client.url} does not use this configuration; select its file with -c"
            ) from None


@contextmanager
def server_client(server: str, advice: str = _ADVICE) -> Iterator[Client]:
    """Provide a client for a server from ``callfs login``, or for that in the environment."""
    if not server and not os.environ.get("CALLFS_CLIENT_URL"):
        saved = servers.load(servers.store_path(os.environ))
        if len(saved) > 1 and servers.DEFAULT_NAME not in saved:
            raise UsageFailure(f"specify a server with --server; saved servers: {', '.join(sorted(saved))}")
    with hint(PermissionDenied, advice), servers.find_server(server, os.environ).client() as client:
        yield client
