"""``callfs share``: creates, lists and revokes links to files and directories."""

from __future__ import annotations

import re
from contextlib import suppress

import click
from click.core import ParameterSource

from callfs.cli.files.common import json_option, local_time, print_json, printable, utc_time
from callfs.cli.files.failures import STATUS_HELP, UsageFailure, report_failures
from callfs.cli.files.remote_paths import Servers, parse
from callfs.cli.files.servers import read_secret
from callfs.client import LinkNotFound, OwnLink

_UNITS = {"": 1, "s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}
_MAX_SECONDS = 86_400
_CREATION_OPTIONS = {"seconds": "--for", "uses": "--uses", "has_password": "--password", "upload": "--upload"}


def _parse_duration(_ctx: click.Context, _parameter: click.Parameter, text: str) -> int:
    """Parse a duration such as ``90s``, ``10m``, ``2h`` or ``1d`` into seconds."""
    match = re.fullmatch(r"(\d+)([smhdw]?)", text)
    if match is None:
        raise click.BadParameter(f"{text} is not a duration such as 90s, 10m, 2h or 1d")
    seconds = int(match[1]) * _UNITS[match[2]]
    if not 1 <= seconds <= _MAX_SECONDS:
        raise click.BadParameter(f"a link can be valid for 1s to 1d (24h), not for {text}")
    return seconds


@click.command(epilog=STATUS_HELP)
@click.argument("path", required=False, metavar="[NAME:]PATH")
@click.option(
    "--for",
    "seconds",
    callback=_parse_duration,
    default="1d",
    show_default=True,
    help="How long the link is valid, at most 1d.",
)
@click.option(
    "--uses",
    type=click.IntRange(1, 10_000),
    help="Maximum number of uses. Defaults to 1, or to unlimited with --upload.",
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
@click.option("--list", "listed", is_flag=True, help="List the links for PATH (default /) and everything below it.")
@click.option("--end", is_flag=True, help="Revoke the links for PATH and everything below it.")
@json_option
def share(
    path: str | None,
    seconds: int,
    uses: int | None,
    has_password: bool,
    upload: bool,
    listed: bool,
    end: bool,
    as_json: bool,
) -> None:
    """
    Create a share link, which works without an API key.

    By default the link allows one download; --uses allows more. A directory is downloaded as a ZIP archive.
    """
    with report_failures("share"):
        _check_options(path, listed, end)
        remote = parse("/" if path is None else path)
        client = Servers().client(remote)
        if listed or end:
            prefix = remote.path.rstrip("/")
            for own in client.links():
                if own.path == (prefix or "/") or own.path.startswith(f"{prefix}/"):
                    if end:
                        # Continue with the rest if a link has been used up in the meantime.
                        with suppress(LinkNotFound):
                            client.unshare(own.id)
                    _show(own, as_json)
            return
        password = read_secret("Password for the link", confirm=True) if has_password else None
        link = client.share(remote.path, seconds=seconds, max_uses=uses, password=password, upload=upload)
        if as_json:
            print_json(url=link.url, token=link.token, expires_at=utc_time(link.expires_at))
        else:
            click.echo(link.url)
            uses_text = (
                "" if upload and uses is None else "for one use " if uses in (None, 1) else f"for {uses} uses "
            )
            click.echo(f"The link is valid {uses_text}until {local_time(link.expires_at)}.", err=True)


def _check_options(path: str | None, listed: bool, end: bool) -> None:
    if path is None and (end or not listed):
        raise UsageFailure("PATH is missing; specify a file or directory on the server")
    context = click.get_current_context()
    for name, option in _CREATION_OPTIONS.items():
        if (listed or end) and context.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise UsageFailure(f"{option} applies only to a new link and cannot be combined with --list or --end")


def _show(own: OwnLink, as_json: bool) -> None:
    if as_json:
        print_json(
            id=own.id,
            path=own.path,
            upload=own.is_upload,
            uses=own.uses,
            max_uses=own.max_uses,
            has_password=own.has_password,
            expires_at=utc_time(own.expires_at),
        )
        return
    kind = "upload" if own.is_upload else "download"
    click.echo(f"{local_time(own.expires_at)}  {kind:8}  {own.uses}/{own.max_uses}  {printable(own.path)}")
