"""``callfs user``: manages users and their sign-in, in the metadata store or in the local configuration file."""

import time
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import asdict, replace
from typing import TYPE_CHECKING

import click

from callfs.account_rules import MAX_PASSWORD_LENGTH, MIN_PASSWORD_LENGTH, check_name_form, is_name, is_numbered
from callfs.cli.accounts.sign_in import display_name_option, invite, second_factor, sessions
from callfs.cli.accounts.target import Target, UserChangeError, connected
from callfs.cli.administrator import server_options
from callfs.cli.files.common import json_option, local_time, print_json, print_warning, printable, utc_time
from callfs.cli.files.failures import STATUS_HELP, UsageFailure, format_error, hint, report_failures
from callfs.cli.files.prompts import read_secret
from callfs.cli.files.quotas import parse_quota, quota_options, quota_text
from callfs.cli.json_report import is_recording, json_report, record, record_item
from callfs.cli.options import config_option
from callfs.cli.output import table
from callfs.cli.verbs import VerbGroup
from callfs.client import Account, CallFSError, Conflict, ConnectionFailed, NewUser, NotFound
from callfs.errors import BadRequest
from callfs.runtime.portable import quote

if TYPE_CHECKING:
    from callfs.cli.accounts.user_file import UserFile
    from callfs.config.loader import LoadedConfig

_RELOAD_SECONDS = 10.0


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
@json_report()
def identity(name: str, subject: str | None, remove: bool, server: str) -> None:
    """
    Let the person with the ID SUBJECT at the OpenID Connect provider sign in as the user NAME.

    Changing the identity ends the user's sessions. Without SUBJECT, print the provider and the subject of the
    user's identity.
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
        record(user=name, issuer=login.issuer, subject=login.subject)
        click.echo(printable(f"{login.issuer}  {login.subject}"))


@click.group(cls=VerbGroup, epilog=STATUS_HELP)
@config_option
def user() -> None:
    """
    Manage users. For administrators.

    The commands act on the server from `callfs login`, or on the node whose configuration is found, which needs no
    API key. If both exist and are different stores, choose one with --server or -c.

    `rotate` and `remove` change the configuration file if it defines the user. Repeat that on each node.
    """


@user.command(epilog=STATUS_HELP)
@click.argument("name", nargs=-1, required=True, metavar="NAME...")
@click.option("--admin", is_flag=True, help="Make the user an administrator, with full access to all files.")
@click.option(
    "--restricted/--unrestricted",
    default=None,
    help="By default, the user sees only their home and what is shared with them. An unrestricted user also reads "
    "every other file that is not private, and creates entries in the root.",
)
@click.option(
    "--group",
    "groups",
    metavar="NAME",
    multiple=True,
    help="Add the user to this group, creating it if needed. Can be repeated.",
)
@click.option(
    "--password",
    is_flag=True,
    help="Prompt for each user's web UI password, or read one line for each from standard input.",
)
@click.option(
    "--reuse-name", is_flag=True, help="Let a person return to the home, files and grants that their name has."
)
@display_name_option
@quota_options
@server_options
@json_report("users", has_keys=True)
def add(
    name: tuple[str, ...],
    admin: bool,
    restricted: bool | None,
    groups: tuple[str, ...],
    password: bool,
    reuse_name: bool,
    display_name: str | None,
    quota: int | str | None,
    quota_files: str | None,
    server: str,
) -> None:
    """
    Add each user NAME and print the new API key. With several names, each line has the name and then the key.

    The user gets the private directory /home/NAME, and exists on all nodes. The server must be running.
    """
    names = name  # the manual calls the argument NAME

    def report(new: NewUser) -> None:
        record_item("users", **asdict(new))
        if not is_recording():
            click.echo(new.key if len(names) == 1 else f"{new.user} {new.key}")
        print_warning(new.warning)

    def label(each: str) -> str:
        return each if len(names) > 1 else ""

    with report_failures("user add") as failures:
        if display_name and len(names) > 1:
            raise UsageFailure("--display-name applies to one user; add the users one at a time")
        limits = parse_quota(quota, quota_files)
        with Target(server).client() as client:
            _check_group_names(groups)
            passwords = {each: _read_password(each) if password else None for each in dict.fromkeys(names)}
            for each, secret in passwords.items():
                with failures.continuing(label(each)):
                    with _naming_advice(each):
                        new = client.add_user(
                            each,
                            admin=admin,
                            restricted=restricted,
                            quota=limits,
                            display_name=display_name,
                            reuse_name=reuse_name,
                        )
                    report(new)
                    for group in groups:
                        advice = f"{each} was added; run 'callfs group add {group} {each}'"
                        with failures.continuing(label(each)), hint(CallFSError, advice):
                            print_warning(client.add_to_group(group, [each]))
                    if secret is not None:
                        with hint(CallFSError, f"{each} was added; run 'callfs user passwd {each}'"):
                            client.set_password(each, secret)


def _naming_advice(name: str) -> AbstractContextManager[None]:
    """Return a context that points to the display name if a malformed user name is refused."""
    if is_name(name):
        return nullcontext()
    return hint(CallFSError, f"run: callfs user add NAME --display-name {quote(name)}")


def _check_group_names(groups: Sequence[str]) -> None:
    for group in groups:
        try:
            check_name_form("group", group)
        except BadRequest as error:
            raise UsageFailure(f"--group {group}: {error}; no user was added") from None


def _read_password(name: str) -> str:
    password = read_secret(f"Password for {name}", confirm=True)
    if not MIN_PASSWORD_LENGTH <= len(password) <= MAX_PASSWORD_LENGTH:
        raise UsageFailure(
            f"the password for {name} must be {MIN_PASSWORD_LENGTH} to {MAX_PASSWORD_LENGTH} characters long; "
            "no user was added"
        )
    return password


def _locating_key(target: Target, name: str) -> AbstractContextManager[None]:
    """Return a context that names the line of ``auth.api_keys`` if a change to one of its users fails."""
    if target.local is None or not target.local.config.auth.api_keys or not name.startswith("api-user-"):
        return nullcontext()
    return hint((Conflict, ConnectionFailed), f"see auth.api_keys ({target.local.sources['auth.api_keys']})")


def _file_of(target: Target, name: str) -> UserFile | None:
    """Return the local configuration file if it defines the user."""
    if target.local is None or name not in target.local.config.auth.named_keys():
        return None
    from callfs.cli.accounts.user_file import UserFile  # it needs the server's libraries

    return UserFile(target.local)


@user.command(epilog=STATUS_HELP)
@click.argument("name")
@click.option("--now", is_flag=True, help="Revoke the previous keys, remove the password and end all sessions.")
@server_options
@json_report(has_keys=True)
def rotate(name: str, now: bool, server: str) -> None:
    """
    Generate and print a new API key for the user NAME.

    The previous key works for 24 hours, so that clients have time to switch. That of a user in the configuration
    works until you remove it from the file. Keys from `callfs key create` are not affected.
    """
    with report_failures("user rotate"):
        target = Target(server)
        if (file := _file_of(target, name)) is not None:
            _print_key(name, file.rotate(name, now))
            if not now:
                click.echo(
                    f"The previous key works until you remove it. It is the second key of {name} in "
                    f"{file.location_of(name)}. Then reload the service.",
                    err=True,
                )
            is_signed_out = now and _remove_password(target, name)
        else:
            with _locating_key(target, name), target.client() as client:
                rotated = client.rotate_user(name, now=now)
            _print_key(name, rotated.key)
            if (end := rotated.previous_expires_at) is not None:
                record(previous_expires_at=utc_time(end))
                click.echo(f"The previous key works until {local_time(end)}.", err=True)
            is_signed_out = now
        if is_signed_out:
            click.echo(f"Ended the sessions of {name}, and removed their password if they had one.", err=True)


def _print_key(name: str, key: str | None) -> None:
    record(user=name, key=key)
    if not is_recording():
        click.echo(key)


def _remove_password(target: Target, name: str) -> bool:
    """Remove the password and the sessions of a user in the configuration, or print a warning and return false."""
    reason = "no daemon is running"
    try:
        if target.is_running():
            with target.probe() as client:
                client.set_password(name, None)
            return True
    except CallFSError as error:
        reason = format_error(error)
    click.echo(
        f"Warning: any password and sessions of {name} remain valid ({reason}). To end them, run "
        f"'callfs user passwd {name} --remove' when the daemon is available.",
        err=True,
    )
    return False


@user.command(epilog=STATUS_HELP)
@click.argument("name")
@server_options
def remove(name: str, server: str) -> None:
    """Remove the user NAME. Their files and grants stay, and `callfs user add --reuse-name` lets them return."""
    with report_failures("user remove"):
        target = Target(server)
        if (file := _file_of(target, name)) is not None:
            if not target.is_running():  # the store would take the next user of that name for the same person
                raise UserChangeError(
                    f"nothing was changed: only a running daemon can delete the keys and links of {name}; start it"
                )
            file.remove(name)
            _remove_from_store(target, name)
            return
        with _locating_key(target, name), target.client() as client:
            print_warning(client.remove_user(name))


def _remove_from_store(target: Target, name: str) -> None:
    """Delete the keys and links of a user who was just removed from the file, which only suspends them."""
    reason, deadline = "no daemon is running", time.monotonic() + _RELOAD_SECONDS
    try:
        if target.is_running():
            reason = "the daemon has not reloaded the file"
            with target.probe() as client:
                while time.monotonic() < deadline:
                    try:
                        if not client.account(name).configured_keys:
                            return  # the entry has hidden a stored user, who stays
                    except NotFound:
                        print_warning(client.remove_user(name))
                        return
                    except Conflict:
                        pass  # it still hides one
                    time.sleep(0.1)
    except CallFSError as error:
        reason = format_error(error)
    raise UserChangeError(
        f"the stored keys and links of {name} are not deleted ({reason}). Run 'callfs user remove {name}' again "
        "when the daemon uses the new file. Until then, a user of that name would count as the same person"
    )


@user.command("set", epilog=STATUS_HELP)
@click.argument("name")
@click.option("--admin/--no-admin", default=None, help="Make the user an administrator, or a restricted user.")
@click.option("--restricted/--unrestricted", default=None, help="Whether only grants give the user access.")
@click.option(
    "--disable/--enable", "disabled", default=None, help="Refuse the user's keys and links, or allow them."
)
@display_name_option
@quota_options
@server_options
@json_report()
def set_command(
    name: str,
    admin: bool | None,
    restricted: bool | None,
    disabled: bool | None,
    display_name: str | None,
    quota: int | str | None,
    quota_files: str | None,
    server: str,
) -> None:
    """Change the role, display name or quota of the user NAME. The configuration decides its own users' roles."""
    with report_failures("user set"):
        limits = parse_quota(quota, quota_files)
        if not limits and (admin, restricted, disabled, display_name) == (None, None, None, None):
            raise UsageFailure("specify a setting, such as --quota 10GiB or --disable")
    with connected("user set", server) as client:
        account = client.set_user(
            name, admin=admin, restricted=restricted, disabled=disabled, quota=limits, display_name=display_name
        )
        record(**asdict(account))
        _print_table([account], display_name is not None)
        if account.warning is not None:
            click.echo(printable(f"Warning: {account.warning}."), err=True)


@user.command("list", epilog=STATUS_HELP)
@click.option("--display-names", is_flag=True, help="Add a column of display names. --json always has them.")
@server_options
@json_option
def list_command(display_names: bool, server: str, as_json: bool) -> None:
    """List the stored users and those from all configuration sources, without their keys."""
    with report_failures("user list") as failures:
        target = Target(server)
        if target.local is None:
            with target.client() as client:
                accounts = client.accounts()
        else:
            accounts, error = _local_accounts(target, target.local)
            if error is not None:
                failures.add(error)
        if not as_json:
            _print_table(accounts, display_names)
            return
        for account in accounts:
            print_json(**{name: value for name, value in asdict(account).items() if name != "warning"})


def _local_accounts(target: Target, local: LoadedConfig) -> tuple[Sequence[Account], CallFSError | None]:
    """Return the stored users and those in the configuration as it is now, and any error in reading the former."""
    auth, known, failure = local.config.auth, dict[str, Account](), None
    if target.is_running():
        try:
            with target.probe() as client:
                known = {each.user: each for each in client.accounts()}
        except CallFSError as error:
            failure = CallFSError(f"stored users cannot be listed: {format_error(error)}")
    else:
        click.echo("No daemon is running here, so stored users and auth.api_keys are not listed.", err=True)
    # Only the store knows the user of each key in auth.api_keys.
    accounts = {name: each for name, each in known.items() if not each.configured_keys or is_numbered(name)}
    for name, keys in auth.named_keys().items():
        account = known.get(name) or replace(_BLANK, user=name)
        accounts[name] = replace(account, is_admin=name in auth.administrators(), configured_keys=len(keys))
    return [accounts[name] for name in sorted(accounts)], failure


_BLANK = Account(
    user="",
    is_admin=False,
    is_restricted=False,
    is_disabled=False,
    groups=(),
    quota={},
    stored_keys=0,
    configured_keys=0,
)
_REQUIRED_COLUMNS = 3


def _print_table(accounts: Sequence[Account], with_display_names: bool) -> None:
    """Print users. A column after the third is omitted if it is empty."""
    headers = ("USER", "KEYS", "ADMINISTRATOR", "STATE", "QUOTA", "GROUPS", "DISPLAY NAME")
    rows = [
        (
            each.user,
            str(each.stored_keys + each.configured_keys),
            "yes" if each.is_admin else "",
            "disabled" if each.is_disabled else "restricted" if each.is_restricted else "",
            quota_text(each.quota.get("bytes"), each.quota.get("files")) if each.quota else "",
            " ".join(each.groups),
            printable(each.display_name or "") if with_display_names else "",
        )
        for each in accounts
    ]
    shown = [n for n in range(len(headers)) if n < _REQUIRED_COLUMNS or any(row[n] for row in rows)]
    click.echo("\n".join(table([headers[n] for n in shown], [[row[n] for n in shown] for row in rows], right=(1,))))


user.add_command(passwd)
user.add_command(identity)
user.add_command(invite)
user.add_command(second_factor)
user.add_command(sessions)
