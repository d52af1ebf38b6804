"""The commands of ``callfs user`` for invitations, second factors and sessions."""

from dataclasses import asdict

import click

from callfs.cli.accounts.target import connected
from callfs.cli.administrator import server_options
from callfs.cli.files.common import json_option, local_time, print_json, printable, utc_time
from callfs.cli.files.failures import STATUS_HELP, UsageFailure
from callfs.cli.json_report import is_recording, json_report, record
from callfs.cli.output import table
from callfs.cli.quantities import Duration

display_name_option = click.option(
    "--display-name",
    metavar="TEXT",
    help="The name that the web UI shows, with any accents and spaces. '' removes it.",
)


@click.command(epilog=STATUS_HELP)
@click.argument("name")
@click.option(
    "--expires",
    "--for",
    "seconds",
    type=Duration("1s", "30d", needs_unit=True),
    help="How long the link works, such as 12h. The default is 7d.",
)
@click.option("--revoke", is_flag=True, help="Revoke the user's invitation instead.")
@display_name_option
@server_options
@json_report(has_keys=True)
def invite(name: str, seconds: int | None, revoke: bool, display_name: str | None, server: str) -> None:
    """
    Print a single-use link at which the user NAME chooses a password for the web UI.

    Add the user first with `callfs user add`. A new link replaces the previous one. The link also helps a user who
    has forgotten their password.

    The old password works until the link is used, and a second factor is still required. The link ends when the
    password is set or removed, the user is disabled, or all their sessions are ended. If its sender is a stored
    user, it works only while they are an administrator.
    """
    with connected("user invite", server) as client:
        if revoke:
            if seconds is not None:
                raise UsageFailure("specify either --expires or --revoke, not both")
            if display_name is not None:
                raise UsageFailure("specify either --display-name or --revoke, not both")
            client.revoke_invitation(name)
            return
        if display_name is not None:
            client.set_user(name, display_name=display_name)
        invitation = client.invite(name, expiry_seconds=seconds)
        record(user=name, url=invitation.url, expires_at=utc_time(invitation.expires_at))
        if not is_recording():
            click.echo(invitation.url)
        click.echo(f"Send this link to {name}. It works once, until {local_time(invitation.expires_at)}.", err=True)


@click.command("second-factor", epilog=STATUS_HELP)
@click.argument("name")
@click.option("--reset", is_flag=True, help="Remove the second factor, and end the user's sessions.")
@server_options
@json_report()
def second_factor(name: str, reset: bool, server: str) -> None:
    """
    Show whether the user NAME has a second factor, or reset it for a user who has lost it.

    Users set up their second factor on the account page of the web UI.

    After five wrong codes in a row, all nodes refuse the app's codes for 30 seconds. Each further wrong code
    doubles the delay, up to an hour, until a code is correct. Recovery codes work during the delay.
    """
    with connected("user second-factor", server) as client:
        if reset:
            client.reset_second_factor(name)
        login = client.login_of(name)
        record(user=name, has_second_factor=login.has_second_factor, recovery_codes_left=login.recovery_codes_left)
        if login.has_second_factor:
            click.echo(f"{name} has a second factor. Recovery codes left: {login.recovery_codes_left}.")
        else:
            click.echo(f"{name} has no second factor.")


@click.command(epilog=STATUS_HELP)
@click.argument("name")
@click.option("--end", "session_id", metavar="ID", help="End this session first.")
@click.option("--end-all", is_flag=True, help="End all sessions first.")
@server_options
@json_option
def sessions(name: str, session_id: str | None, end_all: bool, server: str, as_json: bool) -> None:
    """List or end the web UI sessions of the user NAME. Users who are not administrators can manage their own."""
    with connected("user sessions", server) as client:
        if session_id is not None:
            client.end_session(name, session_id)
        if end_all:
            client.end_other_sessions(name)
        found = client.sessions(name)
        if as_json:
            for each in found:
                times = {"created_at": utc_time(each.created_at), "expires_at": utc_time(each.expires_at)}
                print_json(**asdict(each) | times)
            return
        rows = [
            [each.id, local_time(each.created_at), local_time(each.expires_at), each.client_address, each.device]
            for each in found
        ]
        for line in table(["ID", "SIGNED IN", "EXPIRES", "ADDRESS", "DEVICE"], rows):
            click.echo(printable(line))
