"""``callfs login``: saves the URLs and API keys of servers."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import click

from callfs.cli.files import servers
from callfs.cli.files.common import json_option, print_json
from callfs.cli.files.failures import STATUS_HELP, UsageFailure, report_failures


@click.command(epilog=STATUS_HELP)
@click.argument("url", required=False)
@click.option(
    "-n", "--name", default=servers.DEFAULT_NAME, help="Name for the server, used in paths such as NAME:/docs."
)
@click.option(
    "--ca-file", type=click.Path(exists=True, dir_okay=False), help="Additional CA certificates to trust for TLS."
)
@click.option("--forget", is_flag=True, help="Remove the named server and its key.")
@json_option
def login(url: str | None, name: str, ca_file: str | None, forget: bool, as_json: bool) -> None:
    """
    Save a server's URL and API key. Without URL, list the saved servers.

    The key is prompted for, or read from standard input. It is stored in ~/.config/callfs/servers.json, which only
    you can read.
    """
    with report_failures("login"):
        path = servers.store_path(os.environ)
        known = servers.load(path)
        if forget:
            if known.pop(name, None) is None:
                raise UsageFailure(f"unknown server {name}")
            servers.save(path, known)
        elif url is None:
            for each, server in sorted(known.items()):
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
            server = servers.Server(url.rstrip("/"), _read_key(), trusted)
            with server.client() as client:
                client.stat("/")
            # Reload the file, since other servers may have been saved while this command waited for the key.
            servers.save(path, {**servers.load(path), name: server})
            click.echo(f"Saved {server.url} as {name}.", err=True)


def _read_key() -> str:
    if sys.stdin.isatty():
        return str(click.prompt("API key", hide_input=True, err=True)).strip()
    return servers.clean_key(sys.stdin.readline())
