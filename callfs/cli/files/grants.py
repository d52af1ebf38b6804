"""``callfs grant``, ``callfs revoke`` and ``callfs access``: share directories and explain who has access."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import PurePosixPath
from posixpath import normpath
from urllib.parse import quote

import click

from callfs.cli.files.common import json_option, local_time, print_json, printable, utc_time
from callfs.cli.files.failures import STATUS_HELP, Failures, UsageFailure, report_failures
from callfs.cli.files.remote_paths import RemotePath, Servers, parse
from callfs.cli.files.undo import quoted
from callfs.cli.output import table
from callfs.client import (
    Access,
    ApiError,
    BadRequest,
    Client,
    ConnectionFailed,
    FileNotFound,
    Grant,
    NotFound,
    PermissionDenied,
    SharedDirectory,
    Unavailable,
    WayIn,
)

LEVELS = ("read", "append", "write", "manage")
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

    Publishing, also through S3, sets others-may-create to no, so that users without a grant cannot add public
    files. The owners of existing files can still change them.

    The owner of a private directory needs only write to grant the members of its parent up to write.

    \b
    LEVEL is one of these. Each includes the ones before it.
      read    list and download
      append  create new files and directories
      write   overwrite, move and delete
      manage  change grants and the history policy, and delete permanently
    """
    with report_failures("grant") as failures:
        _check_level(level)
        remote, subject = parse(path), _subject(subject)
        client = Servers().client(remote)
        result = client.set_grants(remote.path, {subject: level})
        if subject == _ANYONE:
            click.echo(f"{client.url}/public{quote(result.path.rstrip('/'))}/")
        for each in _inherited(result, subject):
            if LEVELS.index(each.level) > LEVELS.index(level):
                failures.note(f"warning: {subject} still has {each.level} through the grant on {each.directory}")


@click.command(epilog=STATUS_HELP)
@click.argument("path", metavar="[NAME:]PATH")
@click.argument("subject")
def revoke(path: str, subject: str) -> None:
    """
    Remove a grant from a directory. SUBJECT is user:NAME (or just NAME), group:NAME or anyone.

    Revoking anyone on a bucket also ends its bucket policy and every ACL in it. On a file, it ends the file's ACL.
    Deleted directories at PATH lose the grant too.

    It is an error if the directory has no such grant, or if a grant on a parent still gives the subject access. Any
    other access that remains is a warning.
    """
    with report_failures("revoke") as failures:
        remote, subject = parse(path), _subject(subject)
        client = Servers().client(remote)
        was_in_trash = _revoke_in_trash(client, remote, subject, failures)
        try:
            before = client.access(remote.path, links=subject == _ANYONE)
        except FileNotFound:
            if not was_in_trash:
                raise
            _note_inherited(client, remote.path, subject, failures)
            return
        has_grant = any((each.subject, each.directory) == (subject, before.path) for each in before.grants)
        after = client.set_grants(remote.path, {subject: None}) if has_grant else before
        for each in _inherited(after, subject):
            done = "the grant was removed, but " if has_grant else ""
            if each.source == "grant":
                raise ValueError(f"{done}{subject} still has {each.level} through the grant on {each.directory}")
            if each.is_suspended:
                continue
            command = f"callfs revoke {quoted(RemotePath(remote.server, each.directory))} anyone"
            message = f"{done}anyone can still {each.description}; '{command}' ends that for the whole bucket"
            # A directory need not contain any of the objects that have an ACL.
            if (each.source, each.allows) != ("acl", "download"):
                raise ValueError(message)
            failures.note(f"warning: {message}")
        for directory in after.public_below if subject == _ANYONE else ():
            failures.note(f"warning: {directory} stays public, because it has its own grant to anyone")
        if remaining := _remaining_access(client, remote.server, after, subject):
            failures.note(f"warning: {remaining}")
        for directory in _granted_below(client, after.path, subject):
            failures.note(f"warning: {subject} still has a grant on {directory}")
        if not has_grant and not was_in_trash:
            raise FileNotFoundError(f"{before.path} has no grant for {subject}; 'callfs access' lists its grants")


def _granted_below(client: Client, path: str, subject: str) -> list[str]:
    """Return the directories below a path that are shared with a user. Only administrators can find out."""
    kind, _, name = subject.partition(":")
    if kind != "user":
        return []
    with suppress(BadRequest, PermissionDenied, NotFound):
        return [
            each.path
            for each in client.shared(user=name)
            if PurePosixPath(path) in PurePosixPath(each.path).parents
        ]
    return []


def _revoke_in_trash(client: Client, remote: RemotePath, subject: str, failures: Failures) -> bool:
    """Revoke a grant of the deleted directories at a path, and warn about others. Return whether there was one."""
    path = normpath(remote.path)
    try:
        ways = [way for way in client.trash_access(path) if way.subject == subject and way.kind != "link"]
    except (Unavailable, ConnectionFailed) as error:  # the live directory must still lose its grant
        failures.add(error)
        return False
    for way in ways:
        if way.path != path:
            command = f"callfs revoke {quoted(RemotePath(remote.server, way.path))} {subject}"
            failures.note(f"warning: {way.description} remains in the trash; '{command}' ends it")
    if all(way.path != path for way in ways):
        return False
    try:
        client.revoke_in_trash(path, subject)
    except ApiError as error:  # the live directory must still lose its grant
        failures.add(error)
    return True


def _note_inherited(client: Client, path: str, subject: str, failures: Failures) -> None:
    """Warn if a subject has a grant that reaches the nearest readable ancestor of a deleted directory."""
    for ancestor in PurePosixPath(path).parents:
        with suppress(FileNotFound, PermissionDenied):
            for each in client.access(str(ancestor), links=False).grants:
                if (each.subject, each.source, each.blocked_by) == (subject, "grant", None):
                    failures.note(f"warning: {subject} still has {each.level} on {each.directory}")
            return


def _remaining_access(client: Client, server: str, after: Access, subject: str) -> str | None:
    """Describe how a subject without a grant can still read a directory."""
    kind, _, name = subject.partition(":")
    command = f"callfs chmod o-r {quoted(RemotePath(server, after.path))}"
    advice = f"; '{command}' makes it private" if not after.private else ""
    if kind == "user":
        # The user may have been removed, and the caller may have revoked their own grant.
        with suppress(BadRequest, PermissionDenied, FileNotFound):
            found = client.access(after.path, user=name, links=False)
            if found.level == "none":
                return None
            why = "; ".join(found.reasons)
            if found.has_access_as_other:
                why += f", and {name} is not restricted{advice}"
            return f"{name} still has {found.level} on {after.path}: {why}"
    elif subject == _ANYONE and after.others_level != "none":
        return f"unrestricted users can still read {after.path}, because it is not private{advice}"
    elif kind == "group":
        if any(
            each.subject == _ANYONE and each.blocked_by is None and each.source == "grant" for each in after.grants
        ):
            return f"the members of {name} can still read {after.path}, because it is published to anyone"
        if after.others_level != "none":
            return f"unrestricted members of {name} can still read {after.path}, because it is not private{advice}"
    return None


def parse_grant(text: str) -> tuple[str, str]:
    """Parse ``SUBJECT[=LEVEL]``. The default level is ``write``."""
    subject, level = text.rsplit("=", 1) if "=" in text else (text, "write")
    _check_level(level)
    return _subject(subject), level


def _check_level(level: str) -> None:
    if level not in LEVELS:
        raise UsageFailure(f"'{level}' is not a level; use read, append, write or manage")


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
    """
    Show who can do what with a file or directory, and why. Without PATH, list what is shared with you.

    The grants and links of deleted entries follow. For a removed user, it shows what the name would inherit.

    Signing keys are listed. Other keys and presigned URLs are not, because they never exceed their user's access.
    """
    with report_failures("access"):
        remote = parse(path or "/")
        client = Servers().client(remote)
        if path is None:
            _print_shared(client.shared(user=user), as_json)
            if user is not None or not as_json:  # a program that lists its own directories goes on to use them
                _print_trash(client.trash_access("/", user=user or client.me().user), as_json)
            return
        in_trash = client.trash_access(remote.path)
        try:
            found = client.access(remote.path, user=user)
        except FileNotFound:
            if not in_trash:
                raise
            _print_trash(in_trash, as_json)
            return
        if as_json:
            fields = asdict(found)
            if in_trash:
                fields["trash"] = [asdict(way) for way in in_trash]
            for link in fields["links"] or ():
                link["expires_at"] = utc_time(link["expires_at"])
            for each in fields["grants"]:
                if each["source"] == "grant" and not each["is_suspended"]:
                    del each["source"], each["allows"], each["description"], each["is_suspended"]
            del fields["copy_is_private"], fields["copy_intent"], fields["has_access_as_other"]
            for name in ("public_below", "signing_keys"):
                if not fields[name]:
                    del fields[name]
            print_json(**fields)
        else:
            _print_access(found)
            _print_trash(in_trash, as_json)


def _print_trash(ways: Sequence[WayIn], as_json: bool) -> None:
    if as_json:
        for way in ways:
            print_json(**asdict(way), owner=None, deleted=True)  # each line has the fields of a shared directory
    elif ways:
        rows = [(way.path, way.level or "", way.description) for way in ways]
        click.echo("\n" + "\n".join(table(("IN THE TRASH", "LEVEL", "WAY IN"), rows)))


def _print_shared(shared: list[SharedDirectory], as_json: bool) -> None:
    if as_json:
        for each in shared:
            print_json(**asdict(each))
    else:
        rows = [(each.path, each.level, each.owner) for each in shared]
        click.echo("\n".join(table(("DIRECTORY", "LEVEL", "OWNER"), rows)))


def _level_and_reason(grant: Grant) -> tuple[str, str]:
    level = grant.level if grant.allows != "list" else "list"
    why = grant.description or f"grant on {grant.directory}"
    if grant.is_suspended and grant.source == "grant" and grant.blocked_by is None:
        return level, f"{why}, but the public access block requires signing in"
    why += ", without signing in" * (grant.subject == _ANYONE)
    if grant.blocked_by is not None:
        blocker = f"{grant.blocked_by.path} is private to {grant.blocked_by.owner}"
        return "none", f"{why if grant.description else f'{level} {why}'}, but {blocker}"
    return (
        ("none", f"{why}, but the public access block or the object ownership suspends that")
        if grant.is_suspended
        else (level, why)
    )


def _print_access(found: Access) -> None:
    private = "".join(f"{each.path} is private" for each in found.private[:1])
    level = next((each.level for each in found.owners if each.user == found.owner), "-")
    owner = (found.owner_level, "owner") if found.owner_level != "none" else (level, "owner, but only grants count")
    rows = [("administrators", "manage", "role"), (f"user:{found.owner}", *owner)]
    for other in found.owners:
        if other.user != found.owner and other.level != "none":
            rows.append((f"user:{other.user}", other.level, f"owner of the private directory {other.path}"))
    for each in found.grants:
        rows.append((each.subject, *_level_and_reason(each)))
    rows += [(_ANYONE, "read", f"only {each}, by its grant, without signing in") for each in found.public_below]
    for link in found.links or ():
        why = f"{link.kind} link to {link.path} from {link.created_by}, until {local_time(link.expires_at)}"
        level = "append" if link.kind == "upload" else "read"
        rows.append(("link holders", level, why + (", with a password" if link.has_password else "")))
    rows += [("token holders", key.level, f"signing key {key.id} of {key.user}") for key in found.signing_keys]
    rows.append(("other users", found.others_level, private or "not private; excludes restricted users"))
    click.echo("\n".join(table(("WHO", "LEVEL", "WHY"), rows)))
    click.echo("\n" + printable(f"{found.user} has {found.level}: {'; '.join(found.reasons)}"))
