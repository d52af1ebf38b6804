"""``callfs policy``: shows and changes storage policies and quotas, from any machine or on a node."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, replace

import click

from callfs.cli.administrator import connected, server_options
from callfs.cli.files import remote_paths
from callfs.cli.files.common import json_option, print_json, printable
from callfs.cli.files.failures import STATUS_HELP, UsageFailure, report_failures
from callfs.cli.files.find import parse_size
from callfs.cli.options import config_option
from callfs.cli.output import count_text, size_text, table
from callfs.cli.quotas import parse_quota, quota_options
from callfs.client import Client, Policy, PolicyPreview
from callfs.client.policies import PolicyValue

FIELDS = ("survive", "min_survive", "shards", "shards_from", "s3_after")
QUOTA_FIELDS = {"quota": "bytes", "quota_files": "files"}
"""The names of a quota's limits on the command line and in the API."""
OTHERS_MAY_CREATE = "others_may_create"
PREVIEW_SECONDS = 5.0
"""How long a change examines files for its estimate. A dry run examines all."""

_UNITS = {"d": 86_400, "h": 3600, "m": 60, "s": 1, "w": 604_800}
_AGE = re.compile(r"([0-9]{1,9})([smhdw])")

_dry_run_option = click.option("--dry-run", is_flag=True, help="Only show the result and the space that it needs.")


@click.group(epilog=STATUS_HELP)
@config_option
def policy() -> None:
    """
    Show or set a directory's quota, who may create entries in it, and how its files are stored.

    Only administrators can change a policy, except that others-may-create needs only the level manage.

    The commands use the same server as `callfs ls`. With -c, or if you have not logged in to a server, they use the
    running daemon of this machine's configuration and need no API key.
    """


@policy.command(epilog=STATUS_HELP)
@click.argument("path", default="/", metavar="[[NAME:]PATH]")
@server_options
@json_option
def show(path: str, server: str, as_json: bool) -> None:
    """Show the policy in effect at a directory, and where each value comes from. PATH defaults to the root."""
    with _directory("show", path, server) as (client, directory):
        found = client.policy(directory)
        if as_json:
            print_json(**asdict(found))
        else:
            _print_policy(found)


@policy.command("set", epilog=STATUS_HELP)
@click.argument("path", metavar="[NAME:]PATH")
@click.option("--survive", type=int, metavar="N", help="Number of zones that a file should be able to lose.")
@click.option("--min-survive", type=int, metavar="N", help="Tolerance that a write needs to be acknowledged.")
@click.option("--shards", metavar="K+M|none", help="Erasure-code large files, such as 4+2, or keep whole copies.")
@click.option("--shards-from", metavar="SIZE", help="Size from which files are erasure-coded, such as 16MiB.")
@click.option("--s3-after", metavar="AGE|never", help="Move content to S3 at this age, such as 90d or 12h.")
@quota_options
@click.option(
    "--others-may-create", type=bool, metavar="yes|no", help="Whether users without a grant may create entries."
)
@_dry_run_option
@server_options
@json_option
def set_command(
    path: str,
    survive: int | None,
    min_survive: int | None,
    shards: str | None,
    shards_from: str | None,
    s3_after: str | None,
    quota: str | None,
    quota_files: str | None,
    others_may_create: bool | None,
    dry_run: bool,
    server: str,
    as_json: bool,
) -> None:
    """
    Set fields of a directory's policy, and show the space that its files will need.

    Subdirectories inherit each storage field unless they set it. Existing files follow in the background. A quota
    limits the directory and all its subdirectories together.
    """
    with _directory("set", path, server) as (client, directory):
        values = (survive, min_survive, shards, parse_size(shards_from), _parse_age(s3_after))
        fields = {name: value for name, value in zip(FIELDS, values, strict=True) if value is not None}
        limits = parse_quota(quota, quota_files)
        access = {} if others_may_create is None else {OTHERS_MAY_CREATE: others_may_create}
        if not (fields or limits or access):
            raise UsageFailure("specify at least one field, such as --survive 1 or --quota 10GiB")
        _change(client, directory, fields, limits, access, dry_run, as_json)


@policy.command(epilog=STATUS_HELP)
@click.argument("path", metavar="[NAME:]PATH")
@click.argument("fields", nargs=-1, metavar="FIELD...")
@click.option("--all", "unset_all", is_flag=True, help="Unset every field except others-may-create.")
@_dry_run_option
@server_options
@json_option
def unset(path: str, fields: tuple[str, ...], unset_all: bool, dry_run: bool, server: str, as_json: bool) -> None:
    """Unset survive, min-survive, shards, shards-from, s3-after, quota, quota-files or others-may-create."""
    with _directory("unset", path, server) as (client, directory):
        known = (*FIELDS, *QUOTA_FIELDS, OTHERS_MAY_CREATE)
        names = [name.replace("-", "_") for name in fields]
        if bool(names) == unset_all or not set(names) <= set(known):
            raise UsageFailure(f"specify either --all, or some of {', '.join(known).replace('_', '-')}")
        storage = dict.fromkeys(name for name in names or known if name in FIELDS)
        limits = dict.fromkeys(QUOTA_FIELDS[name] for name in names or known if name in QUOTA_FIELDS)
        _change(
            client, directory, storage, limits, dict.fromkeys({OTHERS_MAY_CREATE} & set(names)), dry_run, as_json
        )


@contextmanager
def _directory(command: str, path: str, server: str) -> Iterator[tuple[Client, str]]:
    with report_failures(f"policy {command}"):
        remote = remote_paths.parse(path)
        if server and remote.server not in ("", server):
            raise UsageFailure("specify the server either with --server or in the path, not both")
        with connected(f"policy {command}", server or remote.server) as client:
            yield client, remote.path


def _change(
    client: Client,
    path: str,
    fields: Mapping[str, PolicyValue],
    limits: Mapping[str, int | None],
    access: Mapping[str, bool | None],
    dry_run: bool,
    as_json: bool,
) -> None:
    if access and dry_run:
        raise UsageFailure("others-may-create needs no space, and cannot be part of a dry run")
    # Only a change of the storage policy has a cost to estimate.
    preview = None
    if fields or dry_run:
        max_seconds = 0.0 if not fields else None if dry_run else PREVIEW_SECONDS
        preview = client.preview_policy(path, storage=fields, quota=limits, max_seconds=max_seconds)
    if fields or limits:
        result = preview.policy if preview and dry_run else client.set_policy(path, storage=fields, quota=limits)
    if access:
        result = client.set_others_may_create(path, access[OTHERS_MAY_CREATE])
    if as_json:
        estimate = None
        if preview and fields:
            estimate = {name: value for name, value in asdict(preview).items() if name != "policy"}
        print_json(**asdict(result), estimate=estimate, dry_run=dry_run)
        return
    # The warnings are about the storage policy.
    _print_policy(result if fields else replace(result, warnings=()))
    if preview and fields:
        _print_cost(preview)
    if dry_run or fields:
        click.echo("Nothing was changed." if dry_run else "Existing files follow in the background.")


def _print_policy(found: Policy) -> None:
    rows = [
        (name.replace("_", "-"), _value_text(name, value), found.storage_sources[name] or "default")
        for name, value in found.effective_storage.items()
    ]
    for source, limits in found.effective_quotas.items():
        if limits["bytes"] is not None:
            rows.append(("quota", size_text(limits["bytes"]), source))
        if limits["files"] is not None:
            rows.append(("quota-files", str(limits["files"]), source))
    if found.others_may_create_source is not None:
        rows.append(
            ("others-may-create", "yes" if found.others_may_create else "no", found.others_may_create_source)
        )
    click.echo("\n".join(table(("FIELD", "VALUE", "FROM"), rows)))
    for warning in found.warnings:
        click.echo(printable(f"Warning: {warning}."), err=True)


def _print_cost(preview: PolicyPreview) -> None:
    files = count_text(preview.files, "file")
    text = f"{size_text(preview.disk_bytes)} on disks now, {size_text(preview.new_disk_bytes)} afterwards"
    if preview.s3_bytes or preview.new_s3_bytes:
        text += f"; {size_text(preview.s3_bytes)} in S3 now, {size_text(preview.new_s3_bytes)} afterwards"
    click.echo(
        f"{files}: {text}." if preview.is_complete else f"The first {files}: {text}. --dry-run examines all."
    )
    if preview.free_bytes is not None and preview.new_disk_bytes - preview.disk_bytes > preview.free_bytes:
        click.echo(f"Warning: only {size_text(preview.free_bytes)} are free; add a disk or a node.", err=True)


def _value_text(name: str, value: PolicyValue) -> str:
    if name == "s3_after" and not isinstance(value, str):
        unit = next(unit for unit, seconds in _UNITS.items() if (value or 0) % seconds == 0)
        return f"{value // _UNITS[unit]}{unit}" if value else "never"
    if name == "shards_from" and isinstance(value, int):
        return size_text(value)
    return "not set" if value is None else str(value)


def _parse_age(text: str | None) -> int | None:
    if text is None or text == "never":
        return None if text is None else 0
    if (match := _AGE.fullmatch(text)) is None or not int(match[1]):
        raise UsageFailure(
            f"'{text}' is not an age; use a positive number and a unit, such as 90d or 12h, or never"
        )
    return int(match[1]) * _UNITS[match[2]]
