"""``callfs du``: shows the space that directories and users take up."""

from collections.abc import Callable
from dataclasses import asdict, replace

import click

from callfs.cli.files.common import implied_option, json_option, print_json, printable
from callfs.cli.files.failures import STATUS_HELP, UsageFailure, attempt_all, report_failures
from callfs.cli.files.quotas import quota_text
from callfs.cli.files.remote_paths import Servers, parse
from callfs.cli.output import count_text, size_text
from callfs.client import CallFSError, Client, HistoryUsage, Usage

_PROBLEMS = {
    "behind": "the figures lack recent changes because the server is catching up; try again in a moment",
    "recounting": "the figures are incomplete because the server is recounting its files; try again later",
}


@click.command(epilog=STATUS_HELP, context_settings={"help_option_names": ["--help"]})
@click.argument("paths", nargs=-1, metavar="[[NAME:]PATH]...")
@click.option("--children", is_flag=True, help="Show each subdirectory of PATH instead, without the history.")
@click.option("--me", is_flag=True, help="Show your own usage and quota instead.")
@click.option("--user", "users", multiple=True, metavar="USER", help="Show a user's usage instead. Repeatable.")
@click.option("--users", "all_users", is_flag=True, help="Show all users who have files (administrators only).")
@click.option("--no-history", is_flag=True, help="Leave out deleted files and old versions, which is faster.")
@click.option("-b", "--bytes", "in_bytes", is_flag=True, help="Show sizes in bytes.")
@implied_option("-s", "--summarize", help="Show one total per path (always on).")
@implied_option("-h", "--human-readable", help="Show sizes with units (the default).")
@json_option
def du(
    paths: tuple[str, ...],
    children: bool,
    me: bool,
    users: tuple[str, ...],
    all_users: bool,
    no_history: bool,
    in_bytes: bool,
    as_json: bool,
) -> None:
    """
    Show the total size and number of the files at or below each PATH, its quota, and the size of its history.

    PATH defaults to the root and can contain the wildcards '*' and '?'. With --me, --user or --users, the only
    allowed argument is NAME:, which selects the server. The command fails while the server is still counting.

    --children needs the level manage on a directory with a child quota, or an administrator.
    """

    size: Callable[[int], str] = str if in_bytes else size_text

    def show(kind: str, name: str, usage: Usage) -> None:
        if no_history:
            usage = replace(usage, history=None)
        if as_json:
            fields = asdict(usage)
            if usage.history is not None and not usage.history.s3_files:
                del fields["history"]["s3_files"], fields["history"]["s3_bytes"]
            print_json(**{kind: name}, **fields)
            return
        has_quota = usage.quota_bytes is not None or usage.quota_files is not None
        quota = f"  (quota: {quota_text(usage.quota_bytes, usage.quota_files)})" if has_quota else ""
        history = _history_text(usage.history, size)
        click.echo(
            f"{size(usage.bytes):>10}  {count_text(usage.files, 'file'):>13}  {printable(name)}{quota}{history}"
        )

    with report_failures("du") as failures:
        servers = Servers()
        if children + me + bool(users) + all_users > 1:
            raise UsageFailure("specify only one of --children, --me, --user and --users")
        if children:
            for remote in servers.glob_all(paths or ("/",), failures, unique=False):
                with failures.continuing(remote.path):
                    accuracies = set()
                    for path, usage in servers.client(remote).child_usage(remote.path):
                        show("path", f"{remote.server}:{path}" if remote.server and not as_json else path, usage)
                        accuracies.add(usage.accuracy)
                    for accuracy in sorted(accuracies):
                        _check(accuracy)
            return
        if not (me or users or all_users):
            for remote, usage in attempt_all(
                lambda each: servers.client(each).usage(each.path, history=not no_history),
                servers.glob_all(paths or ("/",), failures, unique=False),
                failures.add,
            ):
                with failures.continuing(remote.path):
                    show(
                        "path",
                        f"{remote.server}:{remote.path}" if remote.server and not as_json else remote.path,
                        usage,
                    )
                    _check(usage.accuracy)
            return
        client = _selected_client(servers, paths)
        if all_users:
            found = client.usage_by_user()
            for user, usage in found.users.items():
                show("user", user, usage)
            _check(found.accuracy)
        names = (client.whoami().id,) if me else users
        for user, usage in attempt_all(
            lambda name: client.user_usage(None if me else name), names, failures.add, label=str
        ):
            with failures.continuing(user):
                show("user", user, usage)
                _check(usage.accuracy)


def _history_text(history: HistoryUsage | None, size: Callable[[int], str]) -> str:
    if history is None:
        return ""
    bound, text = "" if history.complete else "at least ", ""
    if history.files or not history.complete:
        firm = f", {size(history.firm_bytes)} firm" if history.firm_files else ""
        text = f"  (history: {bound}{size(history.bytes)} in {count_text(history.files, 'file')}{firm})"
    if history.s3_files:
        text += (
            f"  (S3 versions and parts: {bound}{size(history.s3_bytes)} in {count_text(history.s3_files, 'file')})"
        )
    return text


def _selected_client(servers: Servers, arguments: tuple[str, ...]) -> Client:
    remote = parse(arguments[0] if arguments else "/")
    if len(arguments) > 1 or (arguments and (not remote.server or remote.path != "/")):
        raise UsageFailure(
            "a user's usage covers the whole server; specify no path, or only NAME: to select a server"
        )
    return servers.client(remote)


def _check(accuracy: str) -> None:
    if accuracy != "current":
        raise CallFSError(_PROBLEMS.get(accuracy, "the figures may be incomplete"))
