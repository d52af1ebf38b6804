"""``callfs login`` and ``callfs whoami``: save the URLs and API keys of servers, and show a key's user."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

import click

from callfs.cli.files.common import json_option, print_json, printable
from callfs.cli.files.failures import STATUS_HELP, UsageFailure, hint, report_failures
from callfs.cli.files.prompts import read_secret
from callfs.cli.files.remote_paths import RemotePath, Servers
from callfs.cli.options import selected_server, server_option
from callfs.client import NotFound, servers


@click.command(epilog=STATUS_HELP)
@click.argument("url", required=False)
@click.option("-n", "--name", help="Name for the server, used in paths such as NAME:/docs.")
@server_option("The same as --name.")
@click.option(
    "--ca-file", type=click.Path(exists=True, dir_okay=False), help="Additional CA certificates to trust for TLS."
)
@click.option("--forget", is_flag=True, help="Remove the named server and its key.")
@json_option
def login(url: str | None, name: str | None, ca_file: str | None, forget: bool, as_json: bool) -> None:
    """
    Save a server's URL and API key. Without URL, list the saved servers.

    The key is prompted for, or read from standard input. It is stored in ~/.config/callfs/servers.json, which only
    you can read.
    """
    name = (selected_server() or servers.DEFAULT_NAME) if name is None else name and selected_server(name)
    with report_failures("login"):
        path = servers.store_path(os.environ)
        known = servers.load(path)
        if forget and url is not None:
            raise UsageFailure("--forget takes no URL; select the server with --name, as listed by 'callfs login'")
        if ca_file is not None and url is None:
            raise UsageFailure("--ca-file requires the server's URL: callfs login --ca-file FILE URL")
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
            trusted = None if ca_file is None else str(Path(ca_file).resolve())
            if "://" not in url:
                raise UsageFailure(f"the URL {url} has no scheme; use https://{url}, or http://{url} without TLS")
            server = servers.Server(url.rstrip("/"), "placeholder", trusted)
            # Check the URL and the CA file before asking for the key.
            server.client()
            server = replace(server, key=servers.clean_key(read_secret("API key")))
            with server.client() as client:
                client.stat("/")
            # Reload the file, since other servers may have been saved while this command waited for the key.
            servers.save(path, {**servers.load(path), name: server})
            click.echo(f"Saved {server.url} as {name}.", err=True)


@click.command(epilog=STATUS_HELP)
@click.argument("name", default="", metavar="[NAME]")
@server_option("The same as NAME.")
@json_option
def whoami(name: str, as_json: bool) -> None:
    """Show the user that your API key belongs to, on the default server or on the server NAME."""
    with report_failures("whoami"):
        client = Servers().client(RemotePath(selected_server(name.removesuffix(":")), "/"))
        with hint(NotFound, "this command needs a newer version of the server"):
            user = client.whoami()
        if as_json:
            print_json(user=user.id, is_admin=user.is_admin, url=client.url)
        else:
            click.echo(f"{printable(user.id)}{' (administrator)' if user.is_admin else ''} on {client.url}")
