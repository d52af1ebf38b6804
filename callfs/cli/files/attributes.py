"""``callfs chmod``, ``callfs chown`` and ``callfs tag``: change the attributes of files on a server."""

import difflib
import re
from collections.abc import Callable, Iterator
from functools import cache, partial
from posixpath import normpath

import click

from callfs.cli.files.common import json_option, print_json, printable
from callfs.cli.files.failures import STATUS_HELP, Failures, UsageFailure, attempt_all, report_failures
from callfs.cli.files.remote_paths import Servers
from callfs.client import CallFSError, Client, Entry, NotAFile, PermissionDenied
from callfs.client.parallel import IN_FLIGHT
from callfs.runtime.portable import quote

_CLAUSE = re.compile(r"([ugoa]*)([-+=])([rwxX]*)")
_CLASSES = {"u": 0o700, "g": 0o070, "o": 0o007, "a": 0o777}
_PERMISSIONS = {"r": 0o444, "w": 0o222, "x": 0o111}

_recursive_option = click.option("-r", "-R", "--recursive", is_flag=True, help="Change directories recursively.")


@click.command(epilog=STATUS_HELP)
@click.argument("mode")
@click.argument("paths", nargs=-1, required=True, metavar="[NAME:]PATH...")
@_recursive_option
def chmod(mode: str, paths: tuple[str, ...], recursive: bool) -> None:
    """
    Change the mode of files and directories on a server.

    MODE is octal, such as 600, or symbolic, such as o-r or u=rwX,go=. Only the "others may read" bit affects
    access: 'chmod o-r' makes a file or directory private, and 'chmod o+r' gives it the readers of its directory.
    """
    with report_failures("chmod") as failures:
        new_mode = _parse_mode(mode)

        def change(client: Client, entry: Entry) -> list[str]:
            if new_mode(entry) != entry.mode:
                client.change(entry.path, mode=f"{new_mode(entry):04o}")
            if not new_mode(entry) & 0o004 and (entry.is_directory or not (recursive or entry.is_private)):
                return list(_privacy_warnings(client, entry))
            return []

        for warnings in _apply(change, paths, recursive, failures):
            for warning in warnings:
                failures.note(f"warning: {warning}")


def _privacy_warnings(client: Client, entry: Entry) -> Iterator[str]:
    """Yield who can still read an entry that was made private, or that the user no longer can."""
    try:
        grants = client.access(entry.path, links=False).grants
    except PermissionDenied:
        yield f"{entry.path} is now private to {entry.owner}, so you can neither read it nor share it again"
        return
    except CallFSError:  # the change has succeeded
        return
    subjects = {each.subject for each in grants if not (each.blocked_by or each.is_suspended)}
    if entry.is_directory and "anyone" in subjects:
        yield f"anyone can still read in {entry.path}; 'callfs access' shows why"
    own = {each.subject for each in grants if each.directory == entry.path} - {"anyone", f"user:{entry.owner}"}
    if own:
        yield f"{', '.join(sorted(own))} can still read {entry.path}; 'callfs revoke' ends a grant"


def _parse_mode(text: str) -> Callable[[Entry], int]:
    """Return a function that computes an entry's new mode."""
    if re.fullmatch(r"[0-7]{3,4}", text):
        return lambda _: int(text, 8)
    clauses = [match.groups() for clause in text.split(",") if (match := _CLAUSE.fullmatch(clause))]
    if len(clauses) <= text.count(","):
        raise UsageFailure(f"{text} is not a mode; the first argument must be a mode such as 600, 0755 or o-r")

    def apply(entry: Entry) -> int:
        mode = entry.mode
        for classes, operator, letters in clauses:
            mask = 0
            for each in classes or "a":
                mask |= _CLASSES[each]
            granted = set(letters.replace("X", "x" if entry.is_directory or mode & 0o111 else ""))
            bits = mask & sum(_PERMISSIONS[letter] for letter in granted)
            mode = {"+": mode | bits, "-": mode & ~bits, "=": mode & ~mask | bits}[operator]
        return mode

    return apply


@click.command(epilog=STATUS_HELP)
@click.argument("user")
@click.argument("paths", nargs=-1, required=True, metavar="[NAME:]PATH...")
@_recursive_option
def chown(user: str, paths: tuple[str, ...], recursive: bool) -> None:
    """
    Change the owner of files and directories on a server. Only administrators can do this.

    If USER has no API key on the server, the owner is changed and a warning is printed.
    """
    with report_failures("chown") as failures:
        if not user or "/" in user or ":" in user:
            raise UsageFailure(f"'{user}' is not a user; the first argument must be a user ID, without a group")

        def change(client: Client, entry: Entry) -> None:
            if entry.owner != user:
                client.change(entry.path, owner=user)

        check = cache(partial(_warn_if_unknown, user=user, failures=failures))
        list(_apply(change, paths, recursive, failures, check))


def _warn_if_unknown(client: Client, user: str, failures: Failures) -> None:
    if not client.whoami().is_admin:
        raise PermissionError("only administrators can change owners; 'callfs whoami' shows your user")
    known = [each.id for each in client.users()]
    if user not in known:
        similar = difflib.get_close_matches(user, known, 1)
        advice = f"did you mean {similar[0]}?" if similar else f"create it with 'callfs user add {user}'"
        failures.note(f"warning: the user {user} does not exist on {client.url}; {advice}")


@click.command(epilog=STATUS_HELP)
@click.argument("paths", nargs=-1, required=True, metavar="[NAME:]PATH...")
@click.option("-s", "--set", "added", multiple=True, metavar="KEY[=VALUE]", help="Set a tag. Repeatable.")
@click.option("-d", "--remove", "removed", multiple=True, metavar="KEY", help="Remove a tag. Repeatable.")
@_recursive_option
@json_option
def tag(
    paths: tuple[str, ...], added: tuple[str, ...], removed: tuple[str, ...], recursive: bool, as_json: bool
) -> None:
    """
    Show, set and remove the tags of files on a server.

    Without --set or --remove, the tags are printed. 'callfs find --tag' searches for them.
    """
    with report_failures("tag") as failures:
        changes: dict[str, str | None] = {key: value for key, _, value in (each.partition("=") for each in added)}
        changes |= dict.fromkeys(removed)
        if len(changes) < len(added) + len(removed):
            raise UsageFailure("a key is given twice; a file has one value for each key")
        if not changes and (misplaced := next((each for each in paths if re.match(r"[^/:]+=", each)), None)):
            raise UsageFailure(f"to set a tag, use --set {quote(misplaced)}")

        def change_or_read(client: Client, entry: Entry) -> Entry | None:
            if entry.is_directory and not recursive:
                raise NotAFile(f"{entry.path} is a directory; use -r for the files in it")
            if entry.is_directory:
                return None
            if changes:
                client.change(entry.path, tags=changes)
                return None
            return client.stat(entry.path) if recursive else entry

        for entry in _apply(change_or_read, paths, recursive, failures):
            if entry is not None:
                _print_tags(entry, as_json)


def _print_tags(entry: Entry, as_json: bool) -> None:
    if as_json:
        print_json(path=entry.path, tags=entry.tags, metadata=entry.metadata)
    else:
        tags = ", ".join(f"{key}={value}" if value else key for key, value in entry.tags.items())
        click.echo(printable(f"{entry.path}: {tags or '(no tags)'}"))


def _apply[R](
    function: Callable[[Client, Entry], R],
    patterns: tuple[str, ...],
    recursive: bool,
    failures: Failures,
    check: Callable[[Client], object] = lambda _: None,
) -> Iterator[R]:
    """
    Call a function for the entries concurrently, each directory before its contents. Yield the results in order.

    :param check: called before a server's entries are changed. Its errors end the command.
    """
    servers = Servers()

    def entries() -> Iterator[tuple[Client, Entry]]:
        remotes = servers.glob_all(patterns, failures)
        open_tree = partial(servers.open_tree, will_walk=recursive)
        for _, (tree, root) in attempt_all(open_tree, remotes, failures.add):
            check(tree.client)
            for item in tree.walk(root, failures.add, IN_FLIGHT) if recursive else [root]:
                # The server's root directory cannot be changed, but its contents can.
                if item.entry is not None and not (recursive and normpath(item.entry.path) == "/"):
                    yield tree.client, item.entry

    outcomes = attempt_all(
        lambda each: function(*each),
        entries(),
        failures.add,
        label=lambda each: each[1].path,
        paths=lambda each: [normpath(each[1].path)],
    )
    return (result for _, result in outcomes)
