"""``callfs policy``: shows and changes the policies of directories, from any machine or on a node."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, replace
from functools import partial
from typing import Any, NamedTuple

import click

from callfs import paths
from callfs.cli.administrator import connected, server_options
from callfs.cli.files import remote_paths
from callfs.cli.files.common import json_option, local_time, print_json, printable, utc_time
from callfs.cli.files.failures import STATUS_HELP, UsageFailure, report_failures
from callfs.cli.files.quotas import child_quota_options, parse_quota, quota_options
from callfs.cli.json_report import json_report, record
from callfs.cli.options import config_option
from callfs.cli.output import count_text, size_text, table
from callfs.cli.quantities import Duration, Size
from callfs.cli.recall import Recall
from callfs.client import Client, Policy, PolicyPreview
from callfs.client.values.policies import PolicyValue
from callfs.runtime.quantities import amount_text

FIELDS = ("survive", "min_survive", "shards", "shards_from", "s3_after")
QUOTA_FIELDS = {"quota": "bytes", "quota_files": "files"}
"""The names of a quota's limits on the command line and in the API."""
CHILD_QUOTA_FIELDS = {"child_quota": "bytes", "child_quota_files": "files"}
HISTORY_FIELDS = ("keep", "overwrites", "purgeable", "firm")
OTHERS_MAY_CREATE, MAY_PUBLISH, SHARING = "others_may_create", "may_publish", "sharing"
ACCESS_FIELDS = (OTHERS_MAY_CREATE, MAY_PUBLISH, SHARING)
EXPIRE_AFTER = "expire_after"
PREVIEW_SECONDS = 5.0
"""How long a change examines files for its estimate. A dry run examines all."""

_UNITS = {"d": 86_400, "h": 3600, "m": 60, "s": 1}
_age = partial(Duration, "1s", "10000y", needs_unit=True, is_long=True)
_dry_run_option = click.option("--dry-run", is_flag=True, help="Only show the result and its effect on the files.")


class _Limits(NamedTuple):
    """The changes to the limits of a directory and of its subdirectories."""

    quota: Mapping[str, int | None]
    child_quota: Mapping[str, int | None]


@click.group(epilog=STATUS_HELP)
@config_option
def policy() -> None:
    """
    Show or set a directory's retention, expiry, quota and storage, and who may create entries in it.

    Changing keep, overwrites, purgeable, expire-after or others-may-create needs the level manage. If the parent
    has a child quota, changing the quota needs manage on the parent. Only administrators can change the rest.

    The commands act on the server from `callfs login`, or on the node whose configuration is found, which needs no
    API key. If both exist and are different stores, choose one with --server or -c.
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
            _print_json(found)
        else:
            _print_policy(found)


@policy.command("set", epilog=STATUS_HELP)
@click.argument("path", metavar="[NAME:]PATH")
@click.option(
    "--keep",
    type=_age(off="0"),
    metavar="AGE|0",
    help="Keep deleted entries in the trash for this long, such as 30d.",
)
@click.option("--overwrites/--no-overwrites", default=None, help="Also keep the old content of overwritten files.")
@click.option(
    "--purgeable/--no-purgeable",
    default=None,
    help="Let a full disk or quota purge everybody's history early, not only that of applications.",
)
@click.option(
    "--firm/--no-firm",
    default=None,
    help="Let nobody destroy content before keep ends. Top-level directories only.",
)
@click.option(
    "--expire-after",
    type=_age(off="never", is_long=False),
    metavar="AGE|never",
    help="Delete files this long after their last change, such as 10m or 7d.",
)
@click.option("--survive", type=int, metavar="N", help="Number of zones that a file should be able to lose.")
@click.option("--min-survive", type=int, metavar="N", help="Tolerance that a write needs to be acknowledged.")
@click.option("--shards", metavar="K+M|none", help="Erasure-code large files, such as 4+2, or keep whole copies.")
@click.option(
    "--shards-from", type=Size(is_large=True), help="Size from which files are erasure-coded, such as 16MiB."
)
@click.option(
    "--s3-after",
    type=_age(off="never"),
    metavar="AGE|never",
    help="Move content to S3 at this age, such as 90d or 12h.",
)
@quota_options
@child_quota_options
@click.option(
    "--others-may-create", type=bool, metavar="yes|no", help="Whether users without a grant may create entries."
)
@click.option(
    "--may-publish",
    type=click.Choice(("administrators", "managers", "writers")),
    help="Who may publish in this bucket. With writers, they may also upload objects as public-read.",
)
@click.option(
    "--sharing",
    type=click.Choice(("explicit", "modes")),
    hidden=True,
)
@_dry_run_option
@server_options
@json_option
def set_command(
    path: str,
    keep: int | None,
    overwrites: bool | None,
    purgeable: bool | None,
    firm: bool | None,
    expire_after: int | None,
    survive: int | None,
    min_survive: int | None,
    shards: str | None,
    shards_from: int | None,
    s3_after: int | None,
    quota: int | str | None,
    quota_files: str | None,
    child_quota: int | str | None,
    child_quota_files: str | None,
    others_may_create: bool | None,
    may_publish: str | None,
    sharing: str | None,
    dry_run: bool,
    server: str,
    as_json: bool,
) -> None:
    """
    Set fields of a directory's policy, and show the space that its files will need.

    Subdirectories inherit each field unless they set it. Existing files follow a storage policy in the background.
    A quota limits the directory and all its subdirectories together. Firm retention cannot be ended early: a
    reduction takes effect only after the old keep has passed.

    With --expire-after, existing files get the full period from now. Expired files go to the trash, unless --keep
    is 0. Other users' private entries do not expire.

    A child quota gives each subdirectory the limits that it does not set itself. The history of each must also fit
    into its quota: the oldest part of the rest is purged within minutes. A new or lower limit purges nothing for
    a day.

    --survive is 0 to 7, and 1 in a new store. --min-survive defaults to 1, and never exceeds --survive. With Z
    zones, including those that are down, they are limited to Z - 1 and Z - 2, so that writes continue while a zone
    is down. A copy in S3 survives the loss of all zones.

    --shards-from defaults to 16MiB. --s3-after is checked at least daily, and ignores modification times.
    """
    with _directory("set", path, server) as (client, directory):
        values = (survive, min_survive, shards, shards_from, s3_after)
        fields = {name: value for name, value in zip(FIELDS, values, strict=True) if value is not None}
        limits = _Limits(parse_quota(quota, quota_files), parse_quota(child_quota, child_quota_files))
        given = {OTHERS_MAY_CREATE: others_may_create, MAY_PUBLISH: may_publish, SHARING: sharing}
        access = {name: value for name, value in given.items() if value is not None}
        retention = zip(HISTORY_FIELDS, (keep, overwrites, purgeable, firm), strict=True)
        history = {name: value for name, value in retention if value is not None}
        expiry = {} if expire_after is None else {EXPIRE_AFTER: expire_after}
        if not (fields or any(limits) or access or history or expiry):
            raise UsageFailure("specify at least one field, such as --keep 30d, --survive 1 or --quota 10GiB")
        _change(client, directory, fields, limits, history, access, expiry, dry_run, as_json)


@policy.command(epilog=STATUS_HELP)
@click.argument("path", metavar="[NAME:]PATH")
@click.argument("fields", nargs=-1, metavar="FIELD...")
@click.option("--all", "unset_all", is_flag=True, help="Unset the quotas and all storage fields.")
@_dry_run_option
@server_options
@json_option
def unset(path: str, fields: tuple[str, ...], unset_all: bool, dry_run: bool, server: str, as_json: bool) -> None:
    """
    Unset fields of a directory's policy, so that it inherits them.

    The fields are keep, overwrites, purgeable, firm, expire-after, survive, min-survive, shards, shards-from,
    s3-after, quota, quota-files, child-quota, child-quota-files, others-may-create and may-publish. The history of
    / returns to its defaults.

    Existing files keep their replicas and shards, unless an ancestor sets another value. Content in S3 stays
    there until you run `callfs policy recall`.
    """
    with _directory("unset", path, server) as (client, directory):
        known = (*HISTORY_FIELDS, EXPIRE_AFTER, *FIELDS, *QUOTA_FIELDS, *CHILD_QUOTA_FIELDS, *ACCESS_FIELDS)
        names = [name.replace("-", "_") for name in fields]
        if bool(names) == unset_all or not set(names) <= set(known):
            raise UsageFailure(f"specify either --all, or some of {', '.join(known).replace('_', '-')}")
        storage = dict.fromkeys(name for name in names or known if name in FIELDS)
        quota = dict.fromkeys(QUOTA_FIELDS[name] for name in names or known if name in QUOTA_FIELDS)
        child_quota = dict.fromkeys(
            CHILD_QUOTA_FIELDS[name] for name in names or known if name in CHILD_QUOTA_FIELDS
        )
        limits = _Limits(quota, child_quota)
        history = dict.fromkeys(name for name in names if name in HISTORY_FIELDS)
        access = dict.fromkeys(name for name in names if name in ACCESS_FIELDS)
        expiry = dict.fromkeys(name for name in names if name == EXPIRE_AFTER)
        _change(client, directory, storage, limits, history, access, expiry, dry_run, as_json)


@policy.command(epilog=STATUS_HELP)
@click.argument("path", metavar="[NAME:]PATH")
@click.option(
    "--keep-old",
    type=Duration("0", "10y", is_long=True),
    default="30d",
    show_default=True,
    help="How long the objects that this run recalls stay in the bucket, for the backups that refer to them.",
)
@_dry_run_option
@server_options
@json_report("failed")
def recall(path: str, keep_old: int, dry_run: bool, server: str) -> None:
    """
    Move a directory's content from S3 back to the disks, including files that are pinned to S3.

    Files remain readable and writable, and get the form and redundancy of their policy. / includes the trash,
    earlier versions and unfinished uploads. If the command is interrupted, run it again to resume.

    Nothing is changed if a policy or a setting would send content back, or if it does not fit without purging the
    history. The command succeeds only if nothing is left in S3.
    """
    with _directory("recall", path, server) as (client, directory):
        record(files=0, bytes=0, dry_run=dry_run)
        if dry_run:
            Recall(client, directory).preview()
        else:
            Recall(client, directory).run(keep_old)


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
    limits: _Limits,
    history: Mapping[str, int | bool | None],
    access: Mapping[str, Any],
    expiry: Mapping[str, int | None],
    dry_run: bool,
    as_json: bool,
) -> None:
    if access and dry_run:
        raise UsageFailure(f"{min(access).replace('_', '-')} needs no space, and cannot be part of a dry run")
    if history and dry_run:
        raise UsageFailure("the history policy needs no space now, and cannot be part of a dry run")
    if expiry and dry_run and (fields or any(limits)):
        raise UsageFailure("a dry run of expire-after cannot include other fields")
    if expiry and not dry_run and (fields or any(limits) or history or access):
        client.set_expire_after(path, expiry[EXPIRE_AFTER], dry_run=True)  # so that a refusal changes nothing
    # Only a change of the storage policy has a cost to estimate.
    preview = None
    if fields or (dry_run and not expiry):
        max_seconds = 0.0 if not fields else None if dry_run else PREVIEW_SECONDS
        preview = client.preview_policy(path, storage=fields, **limits._asdict(), max_seconds=max_seconds)
    if SHARING in access:  # first, because the server may refuse it
        result = client.set_sharing(path, access[SHARING])
    if preview and dry_run:
        result = preview.policy
    elif fields or any(limits) or history:
        result = client.set_policy(path, storage=fields, **limits._asdict(), history=history)
    if MAY_PUBLISH in access:
        result = client.set_may_publish(path, access[MAY_PUBLISH])
    if OTHERS_MAY_CREATE in access:
        result = client.set_others_may_create(path, access[OTHERS_MAY_CREATE])
    if expiry:
        result = client.set_expire_after(path, expiry[EXPIRE_AFTER], dry_run=dry_run)
    if preview and fields:  # only the preview knows what the policy was before
        result = replace(result, warnings=preview.policy.warnings)
    if as_json:
        estimate = None
        if preview and fields:
            estimate = {name: value for name, value in asdict(preview).items() if name != "policy"}
        _print_json(result, estimate=estimate, dry_run=dry_run)
        return
    # Warn only about the parts of the policy that the command changed.
    result = result if fields else replace(result, warnings=())
    _print_policy(result if history else replace(result, history_warnings=()))
    if preview and fields:
        _print_cost(preview)
    if result.expiring_files is not None:
        _print_expiring(result, result.expiring_files)
    if dry_run or fields:
        click.echo("Nothing was changed." if dry_run else "Existing files follow in the background.")


def _print_json(found: Policy, **more: object) -> None:
    times = {"held_until": found.held_until, "expiry_set_at": found.expiry_set_at}
    print_json(**asdict(found) | {name: time and utc_time(time) for name, time in times.items()}, **more)


def _print_policy(found: Policy) -> None:
    rows = [
        (name.replace("_", "-"), _value_text(name, value), found.storage_sources[name] or "default")
        for name, value in found.effective_storage.items()
    ]
    for name, value in found.effective_history.items():
        text = _value_text(name, value)
        if name == "purgeable" and not value and found.child_quota:
            text += ", but yes in subdirectories"
        rows.append((name, text, found.history_sources[name] or "default"))
    if found.expiry_source is not None:
        period = _age_text(found.expire_after) if found.expire_after else "never"
        rows.append(("expire-after", printable(f"{period} (set by {found.expiry_set_by})"), found.expiry_source))
    for source, limits in found.effective_quotas.items():
        for name, unit in QUOTA_FIELDS.items():
            is_inherited = source == found.path and unit not in found.quota
            origin = f"{paths.parent(source)} (child quota)" if is_inherited and source != paths.ROOT else source
            rows += _limit_rows(name, unit, limits[unit], origin)
    for name, unit in CHILD_QUOTA_FIELDS.items():
        rows += _limit_rows(name, unit, found.child_quota.get(unit), found.path)
    if found.others_may_create_source is not None:
        rows.append(
            ("others-may-create", "yes" if found.others_may_create else "no", found.others_may_create_source)
        )
    if found.may_publish is not None:
        rows.append(("may-publish", found.may_publish, "/" + found.path.split("/")[1]))
    if found.s3 is not None:
        rows += [(name, printable(value), found.s3["source"]) for name, value in _s3_fields(found.s3)]
    click.echo("\n".join(table(("FIELD", "VALUE", "FROM"), rows)))
    if found.held_keep and found.held_until:
        click.echo(
            f"The reduction of firm retention takes effect on {local_time(found.held_until)}. Until then, deleted "
            f"and overwritten content is still protected for {_age_text(found.held_keep)}."
        )
    if found.expiry_stopped:
        reason = f"{found.expiry_set_by} no longer manages {found.expiry_source}"
        click.echo(printable(f"Warning: nothing expires, because {reason}; set --expire-after again."), err=True)
    for warning in (*found.warnings, *found.history_warnings, *found.quota_warnings):
        click.echo(printable(f"Warning: {warning}."), err=True)


def _print_expiring(found: Policy, count: int) -> None:
    files = count_text(count, "existing file")
    keep = found.effective_history["keep"]
    if found.s3 is not None and found.s3["versioning"] == "enabled":
        fate = "stay as noncurrent S3 versions"
    else:
        fate = f"stay in the trash for {_age_text(keep)}" if keep else "cannot be restored"
    amount = files if found.expiring_is_complete else f"At least {files}"
    click.echo(f"{amount} will expire. Expired files {fate}.")


def _limit_rows(name: str, unit: str, limit: int | None, source: str) -> list[tuple[str, str, str]]:
    if limit is None:
        return []
    return [(name.replace("_", "-"), amount_text(limit, limit, unit) if unit == "bytes" else str(limit), source)]


def _s3_fields(s3: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    if s3["versioning"] != "off":
        yield "s3-versioning", s3["versioning"] + ", with object lock" * s3["object_lock"]
    for rule in s3["lifecycle"]:
        actions = {
            f"expire after {rule['days']}d": rule["days"],
            f"expire on {(rule['date'] or '')[:10]}": rule["date"],
            f"expire old versions after {rule['noncurrent_days']}d": rule["noncurrent_days"],
            f"abort uploads after {rule['upload_days']}d": rule["upload_days"],
            "remove delete markers": rule["removes_markers"],
        }
        keys = f"{rule['prefix']}*" + " by tag or size" * rule["has_conditions"]
        state = (
            "stopped, because its key or user is no longer valid"
            if s3["lifecycle_stopped"]
            else f"as {s3['lifecycle_user']}"
        )
        yield "s3-lifecycle", f"{keys}: {', '.join(text for text, is_set in actions.items() if is_set)} ({state})"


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
    if isinstance(value, bool):
        return "yes" if value else "no"
    if name == "s3_after" and not isinstance(value, str):
        return _age_text(value) if value else "never"
    if name == "keep" and isinstance(value, int) and value:
        return _age_text(value)
    if name == "shards_from" and isinstance(value, int):
        return size_text(value)
    return "not set" if value is None else str(value)


def _age_text(seconds: int) -> str:
    unit = next(unit for unit, length in _UNITS.items() if seconds % length == 0)
    return f"{seconds // _UNITS[unit]}{unit}"
