"""``callfs user passwd`` and ``callfs user identity``: how users sign in to the web UI."""

from __future__ import annotations

import click

from callfs.cli.accounts.target import connected
from callfs.cli.administrator import server_options
from callfs.cli.files.common import printable
from callfs.cli.files.failures import STATUS_HELP, UsageFailure
from callfs.cli.files.servers import read_secret
from callfs.client import NotFound


@click.command(epilog=STATUS_HELP)
@click.argument("name")
@click.option("--remove", is_flag=True, help="Remove the password. For administrators.")
@server_options
def passwd(name: str, remove: bool, server: str) -> None:
    """
    Set the password with which the user NAME signs in to the web UI, and end their sessions.

    The password is prompted for, or read from standard input. Users who are not administrators can change their own
    password, and give the current one first.
    """
    with connected("user passwd", server) as client:
        if remove:
            client.set_password(name, None)
            return
        needs_current = client.login_of(name).has_password and not client.me().is_admin
        current = read_secret("Current password") if needs_current else None
        client.set_password(name, read_secret("New password", confirm=True), current=current)


@click.command(epilog=STATUS_HELP)
@click.argument("name")
@click.argument("subject", required=False)
@click.option("--remove", is_flag=True, help="Detach the user's identity, and end their sessions.")
@server_options
def identity(name: str, subject: str | None, remove: bool, server: str) -> None:
    """
    Let the person with the ID SUBJECT at the OpenID Connect provider sign in as the user NAME.

    Without SUBJECT, print the provider and the subject of the user's identity.
    """
    with connected("user identity", server) as client:
        if remove and subject is not None:
            raise UsageFailure("specify either SUBJECT or --remove, not both")
        if remove or subject is not None:
            client.set_identity(name, subject)
            return
        login = client.login_of(name)
        if login.subject is None:
            raise NotFound(f"{name} has no identity; 'callfs user identity {name} SUBJECT' attaches one")
        click.echo(printable(f"{login.issuer}  {login.subject}"))
