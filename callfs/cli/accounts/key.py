"""``callfs key``: creates, lists and revokes stored API keys, S3 keys and SSH keys."""

from dataclasses import asdict
from datetime import UTC, datetime
from typing import Any
from urllib.parse import quote

import click

from callfs.cli.administrator import connected, server_options
from callfs.cli.files.common import json_option, local_time, print_json, printable, utc_time
from callfs.cli.files.failures import STATUS_HELP, UsageFailure, report_failures
from callfs.cli.light import has_server
from callfs.cli.options import config_option
from callfs.cli.output import table
from callfs.cli.quantities import Duration
from callfs.cli.verbs import VerbGroup
from callfs.client import Key
from callfs.errors import BadRequest
from callfs.fs.accounts.s3_keys import stored_key_id
from callfs.ssh_keys import MAX_LENGTH, parse_public_key

_ADVICE = "log in with another key"
_user_option = click.option("--user", metavar="NAME", help="Act for this user. For administrators.")


@click.group(cls=VerbGroup, epilog=STATUS_HELP)
@config_option
def key() -> None:
    """
    Manage your API keys. This requires a key with the level manage and no path, such as your first one.

    The commands act on the server from `callfs login`, or on the node whose configuration is found, which needs
    --user instead of an API key. If both exist and are different stores, choose one with --server or -c.
    """


def _expiry(found: Key) -> str:
    if found.expires_at is None:
        return "never"
    return local_time(found.expires_at) + (" (expired)" if found.expires_at <= datetime.now(UTC) else "")


def _last_use(found: Key) -> str:
    if found.last_used_at is not None:
        return local_time(found.last_used_at)
    return "never" if found.never_used else "unknown"


def _print(found: Key) -> None:
    expires_at = None if found.expires_at is None else utc_time(found.expires_at)
    fields = asdict(found) | {"created_at": utc_time(found.created_at), "expires_at": expires_at}
    if found.last_used_at is not None:
        fields["last_used_at"] = utc_time(found.last_used_at)
    if found.previous_expires_at is not None:
        fields["previous_expires_at"] = utc_time(found.previous_expires_at)
    if found.key is None:
        del fields["key"]
    print_json(**fields)


def _read_public_key(name: str) -> str:
    """Return the SSH public key in a file. It is parsed here, so that a private key never leaves this machine."""
    if "\n" in name or "PRIVATE KEY" in name or " AAAA" in name:
        # The error for a missing file would print the key.
        raise UsageFailure("--ssh takes the name of a .pub file, or - for standard input, and not the key itself")
    with click.open_file(name, "rb") as file:
        content = file.read(MAX_LENGTH + 1)
    try:
        return parse_public_key(content, only_form=not has_server()).line
    except BadRequest as error:
        raise ValueError(f"{'standard input' if name == '-' else name}: {error}") from None


def _sftp_advice(sftp: dict[str, Any] | None, user: str) -> list[str]:
    """Return the lines that say how to connect with a new SSH key."""
    if sftp is None:
        return ["This node does not serve SFTP. To use the key here, set sftp.listen_addr and restart the node."]
    address = [f"Connect with: sftp {sftp['url'].replace('//', f'//{quote(user)}@', 1)}"] if sftp["url"] else []
    keys = zip(sftp["host_keys"], sftp["fingerprints"], strict=True)
    return [*address, *(f"Host key: {fingerprint} ({key.split()[0]})" for key, fingerprint in keys)]


@key.command(epilog=STATUS_HELP)
@click.option("--path", default="/", show_default=True, help="Limit the key to this path and everything below it.")
@click.option(
    "--level",
    type=click.Choice(("read", "append", "write", "manage")),
    default="write",
    show_default=True,
    help="The most that the key allows. An append key can only read and create new names.",
)
@click.option(
    "--expires",
    "--for",
    "seconds",
    default="never",
    show_default=True,
    type=Duration("1s", "100y", off="never", needs_unit=True, is_long=True),
    help="The key's lifetime, such as 12h or 30d.",
)
@click.option("--label", metavar="TEXT", default="", help="A note on what the key is for.")
@click.option("--signing", is_flag=True, help="Let the key sign tokens for browsers. Its level is at most write.")
@click.option("--s3", is_flag=True, help="Create an access key ID and secret for the S3 API instead.")
@click.option(
    "--ssh",
    metavar="FILE.pub",
    type=click.Path(readable=False, allow_dash=True),
    help="Register this SSH public key for SFTP instead, and print its fingerprint. Use - for standard input. The "
    "default label is the key's comment.",
)
@_user_option
@server_options
@json_option
def create(
    path: str,
    level: str,
    seconds: int,
    label: str,
    signing: bool,
    s3: bool,
    ssh: str | None,
    user: str | None,
    server: str,
    as_json: bool,
) -> None:
    """
    Create an API key and print it. It is shown only once, and never allows more than its user may do.

    Create a program's key for a user of its own, so that the key does not end when a person leaves.

    An S3 key works only with the S3 API, and an SSH key only with SFTP. Several users can have the same SSH key. To
    change its limits, revoke it and register it again.
    """
    with report_failures("key create"):
        if s3 and ssh is not None:
            raise UsageFailure("specify either --s3 or --ssh, not both")
        if signing and (s3 or ssh is not None):
            raise UsageFailure("only an API key can sign tokens; do not combine --signing with --s3 or --ssh")
        public_key = None if ssh is None else _read_public_key(ssh)
    with connected("key create", server, _ADVICE) as client:
        sftp = None if ssh is None or as_json else client.endpoints().get("sftp")
        new = client.create_key(
            level=level,
            path=path,
            expiry_seconds=seconds or None,
            label=label,
            user=user,
            signing=signing,
            s3=s3,
            ssh_public_key=public_key,
        )
        if as_json:
            _print(new)
            return
        kind = "signing key" if new.signing else "key"
        note = f"Created {kind} {new.id} for {new.user}: {new.level} on {new.path}, expires {_expiry(new)}."
        click.echo(printable(note), err=True)
        if ssh is not None:
            click.echo("\n".join(map(printable, _sftp_advice(sftp, new.user))), err=True)
        if s3:
            click.echo(f"AWS_ACCESS_KEY_ID={new.access_key_id}\nAWS_SECRET_ACCESS_KEY={new.key}")
        else:
            click.echo(new.ssh_fingerprint or new.key)


@key.command("list", epilog=STATUS_HELP)
@click.option(
    "-l", "--long", "is_long", is_flag=True, help="Also show when each key was last used, within an hour."
)
@_user_option
@server_options
@json_option
def list_command(is_long: bool, user: str | None, server: str, as_json: bool) -> None:
    """List your stored keys, without their secrets. Keys in a configuration file are not included."""
    with connected("key list", server, _ADVICE) as client:
        keys = client.keys(user)
        if as_json:
            for each in keys:
                _print(each)
            return
        headers = ["ID", "LEVEL", "PATH", "EXPIRES", "LABEL"]
        rows = [[each.access_key_id or each.id, each.level, each.path, _expiry(each), each.label] for each in keys]
        if any(each.signing for each in keys):
            headers.append("SIGNING")
            rows = [[*row, "yes" if each.signing else ""] for row, each in zip(rows, keys, strict=True)]
        if any(each.ssh_fingerprint for each in keys):
            headers.append("SSH KEY")
            rows = [[*row, each.ssh_fingerprint or ""] for row, each in zip(rows, keys, strict=True)]
        if is_long:
            headers.append("LAST USED")
            rows = [[*row, _last_use(each)] for row, each in zip(rows, keys, strict=True)]
        click.echo("\n".join(table(headers, rows)))
        for each in keys:
            if (end := each.previous_expires_at) is not None and end > datetime.now(UTC):
                click.echo(f"The previous secret of {each.id} works until {local_time(end)}.", err=True)


@key.command(epilog=STATUS_HELP)
@click.argument("key_id", metavar="ID")
@server_options
def revoke(key_id: str, server: str) -> None:
    """Revoke the key with this ID or access key ID on all nodes. Administrators can revoke any user's key."""
    with connected("key revoke", server, _ADVICE) as client:
        # Accept the key itself too, without sending its secret in a URL.
        client.revoke_key(stored_key_id(key_id) or key_id.removeprefix("cfs_").partition("_")[0])
