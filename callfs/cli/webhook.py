"""``callfs webhook``: manages the webhooks of a server, from any machine or on a node."""

from dataclasses import asdict

import click

from callfs.cli.administrator import connected, server_options
from callfs.cli.files.common import change_filter_options, json_option, print_json, printable, utc_time
from callfs.cli.files.failures import STATUS_HELP, UsageFailure
from callfs.cli.json_report import json_report, record
from callfs.cli.options import config_option
from callfs.cli.output import table
from callfs.cli.verbs import VerbGroup
from callfs.client import CallFSError, Client, NotFound, Webhook
from callfs.runtime.url_passwords import without_password


@click.group(cls=VerbGroup, epilog=STATUS_HELP)
@config_option
def webhook() -> None:
    """
    Manage webhooks, which post every change below a path to a URL. For administrators.

    The commands act on the server from `callfs login`, or on the node whose configuration is found, which needs no
    API key. If both exist and are different stores, choose one with --server or -c.
    """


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


def _warn_if_disabled(hook: Webhook) -> None:
    if hook.state == "disabled":
        click.echo(f"The webhook is still disabled; 'callfs webhook enable {hook.id}' resumes it.", err=True)


def _scope(hook: Webhook) -> str:
    """Return a webhook's path, followed by its filters."""
    filters = [*hook.kinds, *([] if hook.name is None else [hook.name])]
    return f"{hook.path} ({', '.join(filters)})" if filters else hook.path


def _print(hook: Webhook) -> None:
    fields = asdict(hook) | {"created_at": utc_time(hook.created_at)}
    if hook.secret is None:
        del fields["secret"]
    print_json(**fields)


@webhook.command(epilog=STATUS_HELP)
@click.argument("url")
@click.option("--path", default="/", show_default=True, help="Send only the changes at and below this path.")
@change_filter_options
@server_options
@json_option
def add(url: str, path: str, kinds: list[str], name: str | None, server: str, as_json: bool) -> None:
    """
    Post all later changes to URL, and print the secret that signs them. It is shown only once.

    Each change is one POST. Its JSON body has the kind in `type`, a `timestamp`, and the change in `data`. The
    types `test` and `reset` have only `kind`, `path` and `time` in `data`.

    A failed message is retried indefinitely, with delays from a second to an hour. Retry-After extends the delay up
    to a day, and a restart ends it. Status 410 disables the webhook until `callfs webhook enable`.
    """
    with connected("webhook add", server) as client:
        hook = client.add_webhook(url, path, kinds=kinds, name=name)
        if as_json:
            _print(hook)
            return
        click.echo(
            printable(
                f"Added webhook {hook.id} for {_scope(hook)}. Give the receiver this signing secret, then run "
                f"'callfs webhook test {hook.id}':"
            ),
            err=True,
        )
        click.echo(hook.secret)


@webhook.command("list", epilog=STATUS_HELP)
@server_options
@json_option
def list_command(server: str, as_json: bool) -> None:
    """List the webhooks with their state, their number of undelivered changes and their last error."""
    with connected("webhook list", server) as client:
        hooks = client.webhooks()
        if as_json:
            for hook in hooks:
                _print(hook)
            return
        rows = [
            (each.id, each.state, str(each.backlog), _scope(each), each.url, each.last_error or "")
            for each in hooks
        ]
        click.echo("\n".join(table(("ID", "STATE", "BACKLOG", "PATH", "URL", "LAST ERROR"), rows, right=(2,))))


@webhook.command("test", epilog=STATUS_HELP)
@click.argument("name", metavar="ID|URL")
@server_options
@json_report()
def test_command(name: str, server: str) -> None:
    """
    Send a signed test message, and fail unless the receiver accepts it.

    If the test succeeds, a failing webhook is retried immediately.
    """
    with connected("webhook test", server) as client:
        hook = _find(client, name)
        result = client.test_webhook(hook.id)
        record(id=hook.id, delivered=result.delivered, status=result.status)
        if not result.delivered:
            raise CallFSError(result.error)
        click.echo(f"The receiver accepted the test message with status {result.status}.")
        _warn_if_disabled(hook)


@webhook.command(epilog=STATUS_HELP)
@click.argument("name", metavar="ID|URL")
@server_options
def enable(name: str, server: str) -> None:
    """Resume a webhook that its receiver disabled with status 410, or retry a failing one immediately."""
    with connected("webhook enable", server) as client:
        client.enable_webhook(_find(client, name).id)


@webhook.command(epilog=STATUS_HELP)
@click.argument("name", metavar="ID|URL")
@server_options
@json_report()
def skip(name: str, server: str) -> None:
    """
    Drop the message that the receiver keeps rejecting, so that the later ones are sent.

    The receiver is not notified, and a `reset` cannot be skipped. If the connection is lost, check `callfs webhook
    list` before you repeat the command, because it could drop the next message.
    """
    with connected("webhook skip", server) as client:
        hook = _find(client, name)
        skipped = client.skip_webhook_message(hook.id)
        record(id=hook.id, kind=skipped.kind, path=skipped.path, delivery_error=skipped.error)
        click.echo(printable(f"Skipped the message: {skipped.kind} {skipped.path}"))
        click.echo(printable(f"Its delivery had failed: {skipped.error}"))
        _warn_if_disabled(hook)


@webhook.command(epilog=STATUS_HELP)
@click.argument("name", metavar="ID|URL")
@server_options
def remove(name: str, server: str) -> None:
    """Remove a webhook. Its undelivered changes are not sent."""
    with connected("webhook remove", server) as client:
        client.remove_webhook(_find(client, name).id)
