"""``callfs grant``, ``callfs revoke`` and ``callfs access``: share directories and explain who has access."""

from __future__ import annotations

from dataclasses import asdict
from urllib.parse import quote

import click

from callfs.cli.files.common import json_option, print_json, printable
from callfs.cli.files.failures import STATUS_HELP, UsageFailure, report_failures
from callfs.cli.files.remote_paths import Servers, parse
from callfs.cli.output import table
from callfs.client import Access, Grant, SharedDirectory

_LEVELS = ("read", "append", "write", "manage")
_ANYONE = "anyone"


@click.command(epilog=STATUS_HELP)
@click.argument("path", metavar="[NAME:]PATH")
@click.argument("subject")
@click.argument("level")
def grant(path: str, subject: str, level: str) -> None:
    """
    Give a user or group access to a directory and everything in it. You must own or manage the directory.

    SUBJECT is user:NAME (or just NAME), group:NAME or anyone. Administrators can grant read to anyone, which
    publishes the directory under /public/. A new level replaces the subject's previous one.

    \b
    LEVEL is one of these. Each includes the ones before it.
      read    list and download
      append  create new files and directories
      write   overwrite, move and delete
      manage  change grants
    """
    with report_failures("grant") as failures:
        if level not in _LEVELS:
            raise UsageFailure(f"'{level}' is not a level; use read, append, write or manage")
        remote, subject = parse(path), _subject(subject)
        client = Servers().client(remote)
        result = client.set_grants(remote.path, {subject: level})
        if subject == _ANYONE:
            click.echo(f"{client.url}/public{quote(result.path.rstrip('/'))}/")
        for each in _inherited(result, subject):
            if _LEVELS.index(each.level) > _LEVELS.index(level):
                failures.note(f"warning: {subject} still has {each.level} through the grant on {each.directory}")


@click.command(epilog=STATUS_HELP)
@click.argument("path", metavar="[NAME:]PATH")
@click.argument("subject")
def revoke(path: str, subject: str) -> None:
    """
    Remove a grant from a directory. SUBJECT is user:NAME (or just NAME), group:NAME or anyone.

    It is an error if the directory has no such grant, or if a grant on a parent still gives the subject access.
    """
    with report_failures("revoke"):
        remote, subject = parse(path), _subject(subject)
        client = Servers().client(remote)
        before = client.access(remote.path)
        has_grant = any((each.subject, each.directory) == (subject, before.path) for each in before.grants)
        after = client.set_grants(remote.path, {subject: None}) if has_grant else before
        for each in _inherited(after, subject):
            done = "the grant was removed, but " if has_grant else ""
            raise ValueError(f"{done}{subject} still has {each.level} through the grant on {each.directory}")
        if not has_grant:
            raise FileNotFoundError(f"{before.path} has no grant for {subject}; 'callfs access' lists its grants")


def _subject(text: str) -> str:
    return text if text == _ANYONE or ":" in text else f"user:{text}"


def _inherited(found: Access, subject: str) -> list[Grant]:
    """Return the subject's grants on ancestors that reach the path."""
    of_subject = (each for each in found.grants if each.subject == subject)
    return [each for each in of_subject if each.directory != found.path and each.blocked_by is None]


@click.command(epilog=STATUS_HELP)
@click.argument("path", required=False, metavar="[[NAME:]PATH]")
@click.option("--user", metavar="NAME", help="Report on this user. You must manage PATH, or be an administrator.")
@json_option
def access(path: str | None, user: str | None, as_json: bool) -> None:
    """Show who can do what with a file or directory, and why. Without PATH, list what is shared with you."""
    with report_failures("access"):
        remote = parse(path or "/")
        client = Servers().client(remote)
        if path is None:
            _print_shared(client.shared(user=user), as_json)
        elif as_json:
            print_json(**asdict(client.access(remote.path, user=user)))
        else:
            _print_access(client.access(remote.path, user=user))


def _print_shared(shared: list[SharedDirectory], as_json: bool) -> None:
    if as_json:
        for each in shared:
            print_json(**asdict(each))
    else:
        rows = [(each.path, each.level, each.owner) for each in shared]
        click.echo("\n".join(table(("DIRECTORY", "LEVEL", "OWNER"), rows)))


def _print_access(found: Access) -> None:
    private = "".join(f"{each.path} is private" for each in found.private[:1])
    owner = (found.owner_level, "owner") if found.owner_level != "none" else ("-", "owner, but only grants count")
    rows = [("administrators", "manage", "role"), (f"user:{found.owner}", *owner)]
    for each in found.grants:
        why = f"grant on {each.directory}"
        if each.blocked_by is None:
            rows.append((each.subject, each.level, why))
        else:
            blocker = f"{each.blocked_by.path} is private to {each.blocked_by.owner}"
            rows.append((each.subject, "none", f"{each.level} {why}, but {blocker}"))
    rows.append(("other users", found.others_level, private or "not private; excludes restricted users"))
    click.echo("\n".join(table(("WHO", "LEVEL", "WHY"), rows)))
    click.echo("\n" + printable(f"{found.user} has {found.level}: {'; '.join(found.reasons)}"))
