"""``callfs webhook``: manages the webhooks of a server, from any machine or on a node."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path

import click

from callfs.cli.connect import administrator_client
from callfs.cli.files import servers
from callfs.cli.files.common import F, json_option, print_json, printable, utc_time
from callfs.cli.files.failures import STATUS_HELP, UsageFailure, hint, report_failures
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.output import table
from callfs.client import AuthenticationFailed, CallFSError, Client, NotFound, PermissionDenied, Webhook
from callfs.client.webhooks import without_password
from callfs.config.files import find_file


@click.group(epilog=STATUS_HELP)
@config_option
def webhook() -> None:
    """
    Manage webhooks, which post every change below a path to a URL. For administrators.

    The commands use the same server as `callfs ls`. With -c, or if you have not logged in to a server, they use the
    running daemon of this machine's configuration and need no API key.
    """


def _server_options(function: F) -> F:
    option = click.option("--server", metavar="NAME", default="", help="Name of a server from `callfs login`.")
    return config_option(option(function))


def _uses_configuration(server: str) -> bool:
    if config_path() is not None:
        if server:
            raise UsageFailure("specify either --config or --server, not both")
        return True
    has_server = server or os.environ.get("CALLFS_CLIENT_URL") or servers.load(servers.store_path(os.environ))
    return not has_server and (
        find_file(None, Path.cwd()) is not None or "CALLFS_AUTH__INTERNAL_PROXY_SECRET" in os.environ
    )


@contextmanager
def _connected(command: str, server: str) -> Iterator[Client]:
    """Provide a client for the selected server, and report any error in the block."""
    with report_failures(f"webhook {command}"):
        if _uses_configuration(server):
            with administrator_client(load_configuration(config_path(), warn=False).config) as client:
                try:
                    yield client
                except AuthenticationFailed:
                    raise CallFSError(
                        f"the daemon at {client.url} does not use this configuration; select its file with -c"
                    ) from None
            return
        if not server and not os.environ.get("CALLFS_CLIENT_URL"):
            saved = servers.load(servers.store_path(os.environ))
            if len(saved) > 1 and servers.DEFAULT_NAME not in saved:
                raise UsageFailure(f"specify a server with --server; saved servers: {', '.join(sorted(saved))}")
        with (
            hint(PermissionDenied, "log in with an administrator's key, or run the command on a node with -c FILE"),
            servers.find_server(server, os.environ).client() as client,
        ):
            yield client


def _find(client: Client, name: str) -> Webhook:
    """Return the webhook with this ID or URL."""
    try:
        masked = without_password(name)
    except ValueError:
        masked = name
    found = [each for each in client.webhooks() if name in (each.id, each.url) or masked == each.url]
    if not found:
        raise NotFound("there is no such webhook; 'callfs webhook list' shows the IDs")
    if len(found) > 1:
        raise UsageFailure(f"several webhooks have this URL; use an ID: {', '.join(each.id for each in found)}")
    return found[0]


def _print(hook: Webhook) -> None:
    fields = asdict(hook) | {"created_at": utc_time(hook.created_at)}
    if hook.secret is None:
        del fields["secret"]
    print_json(**fields)


@webhook.command(epilog=STATUS_HELP)
@click.argument("url")
@click.option("--path", default="/", show_default=True, help="Send only the changes at and below this path.")
@_server_options
@json_option
def add(url: str, path: str, server: str, as_json: bool) -> None:
    """Post all later changes to URL, and print the secret that signs them. It is shown only once."""
    with _connected("add", server) as client:
        hook = client.add_webhook(url, path)
        if as_json:
            _print(hook)
            return
        click.echo(
            printable(
                f"Added webhook {hook.id} for {hook.path}. Give the receiver this signing secret, then run "
                f"'callfs webhook test {hook.id}':"
            ),
            err=True,
        )
        click.echo(hook.secret)


@webhook.command("list", epilog=STATUS_HELP)
@_server_options
@json_option
def list_command(server: str, as_json: bool) -> None:
    """List the webhooks with their state, their number of undelivered changes and their last error."""
    with _connected("list", server) as client:
        hooks = client.webhooks()
        if as_json:
            for hook in hooks:
                _print(hook)
            return
        rows = [
            (each.id, each.state, str(each.backlog), each.path, each.url, each.last_error or "") for each in hooks
        ]
        click.echo("\n".join(table(("ID", "STATE", "BACKLOG", "PATH", "URL", "LAST ERROR"), rows, right=(2,))))


@webhook.command("test", epilog=STATUS_HELP)
@click.argument("name", metavar="ID|URL")
@_server_options
def test_command(name: str, server: str) -> None:
    """
    Send a signed test message, and fail unless the receiver accepts it.

    If the test succeeds, a failing webhook is retried immediately.
    """
    with _connected("test", server) as client:
        hook = _find(client, name)
        result = client.test_webhook(hook.id)
        if not result.delivered:
            raise CallFSError(result.error)
        click.echo(f"The receiver accepted the test message with status {result.status}.")
        if hook.state == "disabled":
            click.echo(f"The webhook is still disabled; 'callfs webhook enable {hook.id}' resumes it.", err=True)


@webhook.command(epilog=STATUS_HELP)
@click.argument("name", metavar="ID|URL")
@_server_options
def enable(name: str, server: str) -> None:
    """Resume a webhook that its receiver disabled with status 410, or retry a failing one immediately."""
    with _connected("enable", server) as client:
        client.enable_webhook(_find(client, name).id)


@webhook.command(epilog=STATUS_HELP)
@click.argument("name", metavar="ID|URL")
@_server_options
def remove(name: str, server: str) -> None:
    """Remove a webhook. Its undelivered changes are not sent."""
    with _connected("remove", server) as client:
        client.remove_webhook(_find(client, name).id)
