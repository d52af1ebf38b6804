"""``callfs cp``, ``mv``, ``rm`` and ``mkdir``: modify files on a server without involving local files."""

__lazy_modules__ = [
    "callfs.cli.files.copiers",
    "callfs.cli.files.grants",
    "callfs.cli.files.server_copies",
    "callfs.cli.files.sync",
    "callfs.cli.files.transfer_pool",
    "callfs.client.moves",
    "callfs.client.tree_copies",
    "callfs.client.values.retention",
]

import os
from collections.abc import Callable
from contextlib import AbstractContextManager, closing, suppress
from functools import partial
from itertools import groupby
from pathlib import PurePosixPath
from posixpath import normpath

import click

from callfs.cli.files.common import implied_option, jobs_option
from callfs.cli.files.copiers import RemoteCopier
from callfs.cli.files.failures import (
    FORCE_HINT,
    STATUS_HELP,
    Failures,
    UsageFailure,
    attempt_all,
    hint,
    report_failures,
)
from callfs.cli.files.grants import parse_grant
from callfs.cli.files.home_hint import suggest_home_if_denied
from callfs.cli.files.remote_paths import (
    RemotePath,
    Servers,
    check_unique_names,
    is_pattern,
    is_remote,
    parse,
    require_target,
)
from callfs.cli.files.server_copies import ServerCopies
from callfs.cli.files.sync import Synchronizer, SyncOptions
from callfs.cli.files.transfer_pool import TransferPool
from callfs.cli.files.undo import quoted, removal_hints
from callfs.cli.interrupt import exit_on_signals
from callfs.client import (
    DirectoryNotEmpty,
    FileAlreadyExists,
    FileNotFound,
    InvalidPath,
    NotADirectory,
    PermissionDenied,
)
from callfs.client.moves import Moved
from callfs.client.tree_copies import Result
from callfs.client.values.retention import Retention


@click.command(epilog=STATUS_HELP)
@click.argument("sources", nargs=-1, metavar="[NAME:]SOURCE...")
@click.argument("target", required=False, metavar="[NAME:]TARGET")
@click.option("-r", "-R", "--recursive", is_flag=True, help="Copy directories recursively.")
@click.option("-f", "--force", "--overwrite", is_flag=True, help="Overwrite existing files.")
@click.option(
    "--share",
    is_flag=True,
    help="Give new copies the readers of TARGET, unless the source's own mode is private. Existing files and "
    "directories keep their readers; 'callfs chmod o+r' shares a private one. A private "
    "source closes the file that it replaces.",
)
@jobs_option
def cp(
    sources: tuple[str, ...], target: str | None, recursive: bool, force: bool, share: bool, jobs: int | None
) -> None:
    """
    Copy files on a server, or from one server to another.

    If TARGET is a directory or ends with '/', the sources are copied into it. Otherwise TARGET is the new name. The
    copy of a private file or directory is private, and so is a copy that leaves a private directory. A copy
    out of a home or a share gets the readers of TARGET instead.
    """
    exit_on_signals("cp")
    with report_failures("cp") as failures:
        servers = Servers()
        pairs = _pairs(servers, sources, require_target("cp", sources, target, "/archive/"), failures)

        def begin(copies: ServerCopies, source: RemotePath) -> list[Callable[[], None]]:
            """Make the first requests for a source, and return the steps that must wait for its turn."""
            destination = pairs[source]
            with _hint_if_local(source, sources):
                tree, root = servers.open_tree(source) if is_serial else servers.open_source(source)
            if root.is_directory and not recursive:
                raise UsageFailure(f"{source.path} is a directory; use -r to copy it")
            if root.is_directory and _is_inside(servers, destination, source):
                raise UsageFailure(f"cannot copy {source.path} into itself")

            def prepare(unfinished: Result | None) -> Callable[[], None]:
                inherited = None if share else servers.copy_intent(source, destination)
                copier = RemoteCopier(tree, servers.target_tree(destination), force, share)
                if unfinished is not None:
                    copier.target.new_private_directories.update(unfinished.private)
                options = SyncOptions(
                    skip_unchanged=False,
                    resumes=unfinished is not None,
                    keep_readers=share,
                    share=share,
                    skip_sync_state=False,
                )
                return Synchronizer(copier, pool, options).prepare(
                    root, inherited=inherited, merge=destination.path.endswith("/")
                )

            if not root.is_directory or (copy := copies.copy(source, destination)) is None:
                return [prepare(None)]
            if copy.result.is_unfinished:
                return [partial(copies.report, copy), lambda: prepare(copy.result)()]
            return [partial(copies.report, copy)]

        is_serial = _has_overlap(pairs)
        with TransferPool(jobs, failures) as pool:
            copies = ServerCopies(servers, pool, share=share)
            begun = attempt_all(
                partial(begin, copies), pairs, pool.report_error, jobs=1 if is_serial else pool.jobs
            )
            with copies.naming_unreported(), closing(begun):
                for source, steps in begun:
                    with pool.continuing(source.path):
                        for step in steps:
                            step()
                    if is_serial:
                        pool.drain()


def _has_overlap(pairs: dict[RemotePath, RemotePath]) -> bool:
    """Return whether a destination equals, contains or lies inside another pair's source or destination."""
    readers: dict[str, set[RemotePath]] = {}
    writers: dict[str, set[RemotePath]] = {}
    for source, destination in pairs.items():
        readers.setdefault(source.key, set()).add(source)
        writers.setdefault(destination.key, set()).add(source)

    def has_other(users: dict[str, set[RemotePath]], path: RemotePath, source: RemotePath) -> bool:
        at_or_above = (path.key, *map(str, PurePosixPath(path.key).parents))
        return any(user != source for each in at_or_above for user in users.get(each, ()))

    return any(
        has_other(writers, source, source)
        or has_other(writers, destination, source)
        or has_other(readers, destination, source)
        for source, destination in pairs.items()
    )


def _is_inside(servers: Servers, remote: RemotePath, directory: RemotePath) -> bool:
    """Return whether a path is the directory or lies inside it. Copying there would recurse endlessly."""
    if servers.client(remote).url != servers.client(directory).url:
        return False
    return f"{normpath(remote.path)}/".startswith(f"{normpath(directory.path).rstrip('/')}/")


def _hint_if_local(source: RemotePath, arguments: tuple[str, ...]) -> AbstractContextManager[None]:
    """Suggest ``callfs put`` if a source is missing on the server but exists on this machine."""
    is_local = any(os.path.lexists(text) and parse(text) == source for text in arguments)
    return hint(FileNotFound if is_local else (), "to upload a local file, use 'callfs put'")


@click.command(epilog=STATUS_HELP)
@click.argument("sources", nargs=-1, metavar="[NAME:]SOURCE...")
@click.argument("target", required=False, metavar="[NAME:]TARGET")
@click.option("-f", "--force", "--overwrite", is_flag=True, help="Overwrite existing files.")
@click.option(
    "-T",
    "--no-target-directory",
    "is_name",
    is_flag=True,
    help="Treat TARGET as the new name, even if it is a directory.",
)
@click.option("--replace-directory", is_flag=True, help="With -T, replace a directory that has content.")
def mv(sources: tuple[str, ...], target: str | None, force: bool, is_name: bool, replace_directory: bool) -> None:
    """
    Move or rename files and directories on a server.

    Each move is atomic, regardless of the size of the directory. If TARGET is a directory or ends with '/', the
    sources are moved into it. Otherwise TARGET is the new name. Notes on standard error say who gains or loses
    access, and whether links end.

    With -T --replace-directory, readers see the old TARGET or the new one, and never a gap. TARGET keeps its owner,
    grants, policy and links, and its old content goes to the trash.
    """
    with report_failures("mv") as failures:
        if replace_directory and not is_name:
            raise UsageFailure("--replace-directory needs -T, which makes TARGET the directory to replace")
        if is_name and len(sources) > 1:
            raise UsageFailure("-T takes one source, because TARGET is its new name")
        exists_hint = f"{FORCE_HINT}, or --replace-directory if both are directories" if is_name else FORCE_HINT
        servers = Servers()
        pairs = _pairs(servers, sources, require_target("mv", sources, target, "/archive/"), failures, is_name)

        def move(source: RemotePath) -> Moved:
            destination = pairs[source]
            if source.server != destination.server:
                raise UsageFailure("source and target must be on the same server; use 'callfs cp' and then 'rm'")
            if normpath(source.path) == normpath(destination.path):
                raise UsageFailure(f"{source.path} is already there; choose another target")
            with (
                hint(() if force or replace_directory else FileAlreadyExists, exists_hint),
                hint(
                    DirectoryNotEmpty if is_name else (), "use --replace-directory to replace it with its content"
                ),
                _hint_if_local(source, sources),
            ):
                return servers.client(source).move_and_report(
                    source.path, destination.path, overwrite=force, replace_directory=replace_directory
                )

        for source, moved in attempt_all(move, pairs, failures.add, paths=lambda each: [each.key, pairs[each].key]):
            _note_access(
                pairs[source].path, moved, failures, source.path if replace_directory else "the replaced file"
            )


def _note_access(path: str, moved: Moved, failures: Failures, unlinked: str) -> None:
    if moved.gains:
        failures.note(f"{path} is now shared with {', '.join(map(str, moved.gains))}")
    if moved.loses:
        failures.note(f"{path} is no longer shared with {', '.join(map(str, moved.loses))}")
    if moved.links_ended:
        failures.note(f"{path}: the links to {unlinked} have ended ({moved.links_ended})")


def _note_local_paths(servers: Servers, sources: tuple[str, ...], target: str, failures: Failures) -> None:
    """Print a note for each argument that is read as a path on the server but looks like a local one."""

    def is_on_server(text: str) -> bool:
        remote = parse(text)
        try:
            servers.client(remote).stat(remote.path)
        except FileNotFound, NotADirectory, PermissionDenied, InvalidPath:
            return False  # the command itself reports it
        return True

    def fail(error: Exception, _label: str) -> None:
        raise error

    local = [
        text
        for text in sources
        if not is_remote(text)
        and os.path.lexists(text)
        and text.strip("/")
        and (is_remote(target) or not text.startswith("/"))
    ]
    for text, is_ambiguous in attempt_all(is_on_server, local, fail, label=str):
        if is_ambiguous:
            failures.note(
                f"using {quoted(parse(text))} on the server, not the local {text}; to upload, use 'callfs put'"
            )
    if target.partition("/")[0] == ".":
        failures.note(f"the target is {quoted(parse(target))} on the server, not local; 'callfs get' downloads")


def _pairs(
    servers: Servers, sources: tuple[str, ...], last: str, failures: Failures, is_name: bool = False
) -> dict[RemotePath, RemotePath]:
    """
    Return the destination path of each source.

    :param is_name: whether the target is the new name even if it is a directory.
    """
    target = parse(last)
    suggest_home_if_denied(failures, servers, target)
    _note_local_paths(servers, sources, last, failures)
    matches = servers.glob_all(sources, failures)
    if is_name and len(matches) > 1:
        raise UsageFailure(f"-T takes one source, but {sources[0]} matches {len(matches)}")
    if not is_name and servers.is_directory(target):
        check_unique_names(each.name for each in matches)
        return {each: RemotePath(target.server, target.join(each.name)) for each in matches}
    if len(matches) > 1 or len(set(sources)) > 1:
        raise UsageFailure(f"{target.path} is not a directory; multiple sources require a directory as the target")
    return dict.fromkeys(matches, target)


@click.command(epilog=STATUS_HELP)
@click.argument("paths", nargs=-1, required=True, metavar="[NAME:]PATH...")
@click.option("-r", "-R", "--recursive", is_flag=True, help="Delete directories and their contents.")
@click.option("-f", "--force", is_flag=True, help="Ignore paths that do not exist.")
@click.option("--permanent", is_flag=True, help="Bypass the trash, and delete the versions too. This needs manage.")
def rm(paths: tuple[str, ...], recursive: bool, force: bool, permanent: bool) -> None:
    """
    Delete files and empty directories on a server. Paths can contain the wildcards '*' and '?'.

    With -r, each directory is deleted atomically: either completely or not at all. If the directory's policy keeps
    deleted entries, the command prints how to restore them.
    """
    ignored = (FileNotFound,) if force else ()
    retained: list[tuple[RemotePath, Retention]] = []
    with report_failures("rm") as failures:
        servers = Servers()

        def remove(remote: RemotePath) -> None:
            with suppress(*ignored), hint(DirectoryNotEmpty, "use -r to delete it with its contents"):
                if retention := servers.client(remote).remove(
                    remote.path, recursive=recursive, permanent=permanent
                ):
                    retained.append((remote, retention))

        def remove_all(remotes: list[RemotePath]) -> None:
            start, order = len(retained), {remote: number for number, remote in enumerate(remotes)}
            try:
                list(attempt_all(remove, remotes, failures.add, paths=lambda each: [each.key]))
            finally:
                retained[start:] = sorted(retained[start:], key=lambda each: order[each[0]])

        try:
            for has_wildcards, group in groupby(
                [parse(text) for text in paths], lambda each: is_pattern(each.path)
            ):
                if not has_wildcards:
                    remove_all(list(group))
                    continue
                for pattern in group:  # each matches only what the earlier arguments have left
                    with failures.continuing(), suppress(*ignored):
                        remove_all(list(servers.glob(pattern)))
        finally:
            for text in removal_hints(retained):
                click.echo(text, err=True)


@click.command(epilog=STATUS_HELP)
@click.argument("paths", nargs=-1, required=True, metavar="[NAME:]PATH...")
@implied_option("-p", "--parents", help="Create missing parents (always on).")
@click.option(
    "--share-with",
    multiple=True,
    metavar="SUBJECT[=LEVEL]",
    help="Let only you and this user or group:NAME use the directory. The default level is write. Can be repeated.",
)
def mkdir(paths: tuple[str, ...], share_with: tuple[str, ...]) -> None:
    """
    Create directories on a server, including missing parents. An existing directory is not an error.

    With --share-with, the directory is private from the start, has the grants, and keeps overwritten files as
    versions. An existing directory that is set up differently is an error, and is left unchanged.
    """
    with report_failures("mkdir") as failures:
        grants = dict(map(parse_grant, share_with))
        servers = Servers()
        remotes = [parse(text) for text in paths]
        suggest_home_if_denied(failures, servers, *remotes)

        def create(remote: RemotePath) -> None:
            if grants:
                servers.client(remote).create_share(remote.path, grants)
            else:
                servers.client(remote).mkdir(remote.path)

        list(attempt_all(create, remotes, failures.add, paths=lambda each: [each.key]))
