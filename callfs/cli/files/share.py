"""``callfs share``: creates, lists and revokes links to files and directories."""

from contextlib import suppress
from functools import partial

import click
from click.core import ParameterSource

from callfs.cli.files.common import json_option, local_time, print_json, printable, utc_time
from callfs.cli.files.failures import STATUS_HELP, UsageFailure, attempt_all, report_failures
from callfs.cli.files.prompts import read_secret
from callfs.cli.files.remote_paths import RemotePath, Servers, parse
from callfs.cli.files.undo import quoted
from callfs.cli.quantities import Duration
from callfs.client import CallFSError, Client, LinkNotFound, OwnLink
from callfs.client.parallel import run_all

_UNLIMITED = 0
_CREATION_OPTIONS = {
    "seconds": "--for",
    "uses": "--uses",
    "has_password": "--password",
    "upload": "--upload",
    "include_private": "--include-private or --omit-private",
}


@click.command(epilog=STATUS_HELP)
@click.argument("path", required=False, metavar="[NAME:]PATH")
@click.option(
    "--for",
    "--expires",
    "seconds",
    type=Duration("1s", "1y"),
    default="1d",
    show_default=True,
    help="How long the link is valid, at most 1y. More than 1d requires write permission.",
)
@click.option(
    "--uses",
    type=click.IntRange(_UNLIMITED, 10_000),
    help="Maximum number of uses, or 0 for unlimited. Defaults to 1, or to 10000 with --upload.",
)
@click.option(
    "--password",
    "has_password",
    is_flag=True,
    help="Protect the link with a password, prompted for or read from a pipe.",
)
@click.option(
    "--upload", is_flag=True, help="Let others upload files to the directory without seeing its contents."
)
@click.option(
    "--include-private/--omit-private",
    default=None,
    help="Whether a directory link shows your private entries. By default, it does not.",
)
@click.option(
    "--list",
    "listed",
    is_flag=True,
    help="List the links for PATH (default /) and everything below it: yours, and all where you have manage.",
)
@click.option("--end", is_flag=True, help="Revoke the links that --list shows for PATH.")
@click.option(
    "--all", "all_users", is_flag=True, help="With --list or --end: include all users' links. For administrators."
)
@click.option("--id", "link_id", metavar="ID", help="With --list or --end: select only the link with this ID.")
@click.option("--user", metavar="NAME", help="With --list or --end: select only the links that this user created.")
@click.option("--addresses", is_flag=True, help="With --list: also print the address of each of your links.")
@json_option
def share(
    path: str | None,
    seconds: int,
    uses: int | None,
    has_password: bool,
    upload: bool,
    include_private: bool | None,
    listed: bool,
    end: bool,
    all_users: bool,
    link_id: str | None,
    user: str | None,
    addresses: bool,
    as_json: bool,
) -> None:
    """
    Create a share link, which works without an API key.

    By default the link allows one download; --uses allows more. A directory can be browsed, or downloaded as
    a ZIP archive. Use --uses 0 to show its pictures as a gallery.
    """
    with report_failures("share") as failures:
        _check_options(path is not None, listed, end, link_id is not None, all_users)
        if user is not None and not (listed or end):
            raise UsageFailure("--user requires --list or --end")
        if addresses and (end or all_users or not listed):
            raise UsageFailure("--addresses requires --list, and cannot be combined with --end or --all")
        remote = parse("/" if path is None else path)
        client = Servers().client(remote)
        if listed or end:
            links = [
                own for own in _select(client, remote.path, link_id, all_users) if user in (None, own.created_by)
            ]
            wanted = [own for own in links if addresses and own.is_own and not own.is_suspended]
            found = attempt_all(
                lambda own: client.link_address(own.id), wanted, failures.add, label=lambda own: own.path or own.id
            )
            urls = {own.id: url for own, url in found}
            for own in run_all(partial(_revoke, client), links) if end else links:
                _show(own, as_json, all_users, urls.get(own.id))
            if (
                end
                and links
                and not all_users
                and link_id is None
                and user is None
                and _has_links(client, remote.path)
            ):
                failures.note(f"warning: other links remain; 'callfs access {quoted(remote)}' lists them")
            if end and not links:
                failures.note(f"nothing was revoked because {_explain_no_links(remote, all_users, user)}")
            return
        password = read_secret("Password for the link", confirm=True) if has_password else None
        link = client.share(
            remote.path,
            seconds=seconds,
            max_uses=uses,
            password=password,
            upload=upload,
            include_private=include_private,
        )
        if as_json:
            print_json(url=link.url, token=link.token, expires_at=utc_time(link.expires_at))
        else:
            click.echo(link.url)
            count = {None: "one use", 1: "one use", _UNLIMITED: "unlimited uses"}.get(uses, f"{uses} uses")
            uses_text = "" if upload and uses is None else f"for {count} "
            click.echo(f"The link is valid {uses_text}until {local_time(link.expires_at)}.", err=True)
            if uses is None and not upload and _is_directory(client, remote.path):
                click.echo("That allows one download and no previews. For a gallery, add --uses 0.", err=True)


def _has_links(client: Client, path: str) -> bool:
    with suppress(CallFSError):  # the path may be deleted
        if client.access(path).links:
            return True
    with suppress(CallFSError):
        return any(way.kind == "link" for way in client.trash_access(path))
    return False


def _is_directory(client: Client, path: str) -> bool:
    with suppress(CallFSError):  # the link has been created, so the command must not fail
        return client.stat(path).is_directory
    return False


def _explain_no_links(remote: RemotePath, all_users: bool, user: str | None) -> str:
    """Say which links were looked for, and how to find the others that lead to a path."""
    if user is not None:
        reason = f"no links of {user} were found for {remote.path}{'' if all_users else ' without --all'}"
    elif all_users:
        reason = f"no links were found for {remote.path}; a link to a directory above it may still work"
    else:
        reason = f"you have no links of your own for {remote.path}; other users' links may still work"
    return f"{reason}, and 'callfs access {quoted(remote)}' lists every way in"


def _check_options(has_path: bool, listed: bool, end: bool, has_id: bool, all_users: bool) -> None:
    if (has_id or all_users) and not (listed or end):
        raise UsageFailure("--all and --id require --list or --end")
    if not has_path and not has_id and (end or not listed):
        raise UsageFailure("PATH is missing; specify a file or directory on the server")
    context = click.get_current_context()
    for name, option in _CREATION_OPTIONS.items():
        if (listed or end) and context.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise UsageFailure(f"{option} applies only to a new link and cannot be combined with --list or --end")


def _revoke(client: Client, link: OwnLink) -> OwnLink:
    # Continue with the rest if a link has been used up in the meantime.
    with suppress(LinkNotFound):
        client.unshare(link.id)
    return link


def _select(client: Client, path: str, link_id: str | None, all_users: bool) -> list[OwnLink]:
    """Return the links for a path and its descendants. Links without a visible path belong to the root."""
    links = list(client.links(all_users=all_users, path=path))
    if link_id is not None and not (links := [own for own in links if own.id == link_id]):
        raise LinkNotFound(f"there is no link with the ID {link_id}; 'callfs share --list --json' shows the IDs")
    return links


def _show(own: OwnLink, as_json: bool, all_users: bool, url: str | None) -> None:
    if as_json:
        print_json(
            id=own.id,
            path=own.path,
            upload=own.is_upload,
            uses=own.uses,
            max_uses=own.max_uses,
            has_password=own.has_password,
            created_by=own.created_by,
            expires_at=utc_time(own.expires_at),
            suspended=own.is_suspended,
            **({} if own.within is None else {"within": own.within}),
            **({} if own.deleted_path is None else {"deleted_path": own.deleted_path}),
            **({} if url is None else {"url": url}),
        )
        return
    kind = "upload" if own.is_upload else "download"
    creator = f"{own.created_by or '?':8}  " if all_users or not own.is_own else ""
    path = own.path or f"(no longer visible; ID {own.id})"
    if own.within is not None:
        path = f"(hidden from you in {own.within}; ID {own.id})"
    if own.deleted_path is not None:
        path += f" {own.deleted_path} is in the trash"
    elif own.is_suspended:
        path += "  (suspended)"
    uses = "unlimited" if own.max_uses == _UNLIMITED else f"{own.uses}/{own.max_uses}"
    click.echo(printable(f"{local_time(own.expires_at)}  {kind:8}  {uses}  {creator}{path}"))
    if url is not None:
        click.echo(f"    {url}")
