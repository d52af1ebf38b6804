"""``callfs login`` and ``callfs whoami``: save the URLs and API keys of servers, and show a key's user."""

import os
import socket
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import click

from callfs.cli.files.common import json_option, print_json, printable
from callfs.cli.files.failures import STATUS_HELP, UsageFailure, report_failures
from callfs.cli.files.prompts import read_secret
from callfs.cli.files.remote_paths import RemotePath, Servers, is_on_drive
from callfs.cli.options import selected_server, server_option
from callfs.client import AuthenticationFailed, CallFSError, InvalidLogin, PermissionDenied, servers

_DESCRIBE_SECONDS = 5.0


@click.command(epilog=STATUS_HELP)
@click.argument("url", required=False)
@click.option("-n", "--name", help="Name for the server, used in paths such as NAME:/docs.")
@server_option("The same as --name.")
@click.option(
    "--ca-file", type=click.Path(exists=True, dir_okay=False), help="Additional CA certificates to trust for TLS."
)
@click.option("--user", metavar="NAME", help="Sign in with this user's password, and create the API key to save.")
@click.option("--forget", is_flag=True, help="Remove the named server and its key.")
@json_option
def login(
    url: str | None, name: str | None, ca_file: str | None, user: str | None, forget: bool, as_json: bool
) -> None:
    """
    Save a server's URL and API key. Without URL, list the saved servers.

    The key is prompted for, or read from standard input. It is stored in ~/.config/callfs/servers.json (on Windows,
    in %LOCALAPPDATA%), which only you can read. With --user, the password is read instead, followed by a code if
    the user has a second factor.
    """
    name = (selected_server() or servers.DEFAULT_NAME) if name is None else name and selected_server(name)
    with report_failures("login"):
        path = servers.store_path(os.environ)
        known = servers.load(path)
        if forget and url is not None:
            raise UsageFailure("--forget takes no URL; select the server with --name, as listed by 'callfs login'")
        if ca_file is not None and url is None:
            raise UsageFailure("--ca-file requires the server's URL: callfs login --ca-file FILE URL")
        if user is not None and url is None:
            raise UsageFailure("--user requires the server's URL: callfs login --user NAME URL")
        if forget:
            if known.pop(name, None) is None:
                raise UsageFailure(f"unknown server {name}; 'callfs login' lists the saved ones")
            servers.save(path, known)
        elif url is None:
            shown = {name: servers.find_server(name, os.environ)} if selected_server() else known
            for each, server in sorted(shown.items()):
                if as_json:
                    print_json(name=each, url=server.url)
                else:
                    click.echo(f"{each}  {server.url}")
        else:
            if servers.NAME.fullmatch(name) is None:
                raise UsageFailure(
                    "a server name may contain only letters, digits, '.', '-' and '_', and must start with a "
                    "letter or digit"
                )
            if is_on_drive(f"{name}:"):
                raise UsageFailure(f"{name}: is a drive on Windows; choose a longer name for the server")
            trusted = None if ca_file is None else str(Path(ca_file).resolve())
            if "://" not in url:
                raise UsageFailure(f"the URL {url} has no scheme; use https://{url}, or http://{url} without TLS")
            server = servers.Server(url.rstrip("/"), "placeholder", trusted)
            # Check the URL and the CA file before asking for the key.
            server.client()
            key = servers.clean_key(read_secret("API key")) if user is None else _create_key(server, user)
            server = replace(server, key=key)
            with server.client() as client:
                client.stat("/")
            # Reload the file, since other servers may have been saved while this command waited for the key.
            known = servers.load(path)
            servers.save(path, {**known, name: server})
            click.echo(f"Saved {server.url} as {name}.", err=True)
            if name in known:
                _report_replacement(name, known[name], server)


def _describe(server: servers.Server) -> str | None:
    """Return the user and the directory of a login's key, or ``None`` if its server does not tell them."""
    try:
        with server.client(timeout_seconds=_DESCRIBE_SECONDS, patience_seconds=0) as client:
            me = client.me()
    except CallFSError, InvalidLogin:
        return None
    return printable(f"{me.user} for {me.path}")


def _report_replacement(name: str, old: servers.Server, new: servers.Server) -> None:
    """Say what a new login has replaced, unless that was for the same server, user and directory."""
    if old.key == new.key:
        return
    owner = _describe(old)
    if owner is None:
        replaced = f"another key on {old.url}, which no longer works or could not be checked"
    elif old.url != new.url or owner != _describe(new):
        replaced = f"the key of {owner} on {old.url}"
    else:
        return
    click.echo(
        f"This replaced {replaced}. Commands and syncs that use the login {name} now get the new key.\n"
        f"To keep both, save the new key with 'callfs login --name OTHER {new.url}', and use it as OTHER:/PATH. "
        f"Then save the earlier key, or a new one like it, with 'callfs login --name {name} {old.url}'.",
        err=True,
    )


def _sign_in(server: servers.Server, user: str) -> str:
    """Ask for a user's password, and for a code if the server wants one. Return the key of a session."""
    password, code = read_secret("Password"), None
    with server.client() as client:
        while True:
            try:
                return client.sign_in(user, password, code=code)
            except AuthenticationFailed as error:
                if code is not None or not error.details.get("needs_code"):
                    raise PermissionDenied(str(error)) from None  # without the advice to enter a key again
            code = read_secret("Authenticator or recovery code")


def _create_key(server: servers.Server, user: str) -> str:
    """Sign in with a password, and return a new API key with all of the user's permissions."""
    with replace(server, key=_sign_in(server, user)).client() as client:
        try:
            new = client.create_key(level="manage", label=f"callfs login on {socket.gethostname()}"[:100])
        finally:
            with suppress(CallFSError):  # nobody has the session's key, and it expires
                client.sign_out()
    click.echo(f"Created key {new.id} for {printable(user)}; 'callfs key revoke {new.id}' revokes it.", err=True)
    return new.key or ""


@click.command(epilog=STATUS_HELP)
@click.argument("name", default="", metavar="[NAME]")
@server_option("The same as NAME.")
@json_option
def whoami(name: str, as_json: bool) -> None:
    """Show the user that your API key belongs to, on the default server or on the server NAME."""
    with report_failures("whoami"):
        client = Servers().client(RemotePath(selected_server(name.removesuffix(":")), "/"))
        user = client.whoami()
        if as_json:
            print_json(user=user.id, is_admin=user.is_admin, url=client.url)
        else:
            click.echo(f"{printable(user.id)}{' (administrator)' if user.is_admin else ''} on {client.url}")
