"""Parses remote paths of the form ``[NAME:]PATH`` and expands the wildcards ``*`` and ``?``."""

import os
import posixpath
import re
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, partial

import click

from callfs.cli.files.failures import Failures, UsageFailure, attempt_all
from callfs.cli.files.remote_tree import RemoteTree
from callfs.cli.files.trees import Item
from callfs.cli.options import selected_server
from callfs.client import (
    Client,
    Entry,
    FileNotFound,
    InvalidPath,
    NotADirectory,
    PermissionDenied,
    servers,
)
from callfs.client.parallel import IN_FLIGHT, run_all
from callfs.client.readers import KEEP, PRIVATE
from callfs.patterns import escape, translate
from callfs.runtime.portable import WINDOWS, quote


@dataclass(frozen=True)
class RemotePath:
    """
    A path on a server.

    :param server: the server's name, or an empty string for the default server.
    :param path: an absolute path. It ends with a slash if the user wrote one to indicate a directory.
    """

    server: str
    path: str

    @cached_property
    def name(self) -> str:
        """The last segment of the path. It is empty for the root and ``.``, which have no name to copy."""
        name = self.path.rstrip("/").rpartition("/")[2]
        return "" if name == "." else name

    @property
    def key(self) -> str:
        """A form of the path that is the same for all its spellings. Two server names can mean one server."""
        return posixpath.normpath(self.path)

    def join(self, relative: str) -> str:
        """Return the path of a descendant."""
        return f"{self.path.rstrip('/')}/{relative}"


def canonical(path: str) -> str:
    """Return a server path without redundant parts and a trailing slash. The root becomes an empty string."""
    return posixpath.normpath("/" + path.lstrip("/")).rstrip("/")


def parse(text: str) -> RemotePath:
    """
    Parse ``[NAME:]PATH``. Text that starts with a slash has no server name. The default is ``--server``.

    :raises UsageFailure: the text is empty or a URL, or has a ``..`` segment.
    """
    if not text:
        raise UsageFailure("a path is empty; use '/' for the root directory")
    if text.startswith(("http://", "https://")):
        raise UsageFailure(
            f"{text} is a URL; save the server with 'callfs login URL', then use paths such as /docs or NAME:/docs"
        )
    if is_on_drive(text):
        raise UsageFailure(f"{text} is on a local drive, but a path on a server is needed, such as /docs or :docs")
    name, colon, path = text.partition(":")
    if not colon or (name and servers.NAME.fullmatch(name) is None):
        name, path = "", text
    # Commands normalize paths, so the server would not always see the segment.
    if ".." in path.split("/"):
        raise UsageFailure(f"{text} has a '..' segment; give the full path on the server, such as /docs/a.txt")
    return RemotePath(name or selected_server(), re.sub("/+", "/", f"/{path}"))


def is_remote(text: str) -> bool:
    """Return whether an argument is a remote path, that is, whether it starts with ``NAME:`` or ``:``."""
    name, colon, _ = text.partition(":")
    return bool(colon) and not is_on_drive(text) and (not name or servers.NAME.fullmatch(name) is not None)


def is_on_drive(text: str) -> bool:
    """Return whether an argument starts with a drive letter of Windows, which is never the name of a server."""
    return WINDOWS and re.match("[A-Za-z]:", text) is not None


def require_target(command: str, sources: Sequence[str], target: str | None, example: str) -> str:
    """
    Return the last argument of ``SOURCE... TARGET``.

    Click assigns a single argument to ``TARGET`` and would report ``SOURCE`` as missing.

    :param example: a target to suggest.
    :raises UsageFailure: there are fewer than two arguments.
    """
    if target is None:
        raise UsageFailure(f"SOURCE and TARGET are missing; see 'callfs {command} --help'")
    if not sources:
        raise UsageFailure(
            f"TARGET is missing; add a path on the server, for example: callfs {command} {quote(target)} {example}"
        )
    return target


def check_unique_names(names: Iterable[str]) -> None:
    """
    Check that sources going into the same directory would not overwrite each other.

    :raises UsageFailure: two sources have the same name.
    """
    seen: set[str] = set()
    for name in names:
        if name in seen:
            raise UsageFailure(
                f"multiple sources are named {name} and would overwrite each other; give each its own target "
                "directory"
            )
        seen.add(name)


class Servers:
    """The clients that a command uses, one per server. They are closed when the command ends."""

    def __init__(self) -> None:
        self._clients: dict[str, Client] = {}
        self._lock = threading.Lock()
        self._is_private: dict[RemotePath, bool] = {}
        self._listed: dict[RemotePath, Entry] = {}
        """The files that have matched a pattern, if their listing shows that they are readable."""

    def client(self, remote: RemotePath) -> Client:
        """
        Return the client for a remote path.

        :raises UsageFailure: the server is unknown.
        """
        with self._lock:
            if remote.server not in self._clients:
                client = servers.find_server(remote.server or selected_server(), os.environ).client()
                self._clients[remote.server] = click.get_current_context().with_resource(client)
            return self._clients[remote.server]

    def open_tree(self, remote: RemotePath, will_walk: bool = False) -> tuple[RemoteTree, Item]:
        """
        Return an existing tree and its root.

        :param will_walk: whether to request the start of its listing too.
        """
        tree = RemoteTree(self.client(remote), remote.path)
        root = tree.stat("")
        if will_walk:
            tree.list_ahead(root)
        return tree, root

    def open_source(self, remote: RemotePath, will_walk: bool = False) -> tuple[RemoteTree, Item]:
        """
        Return a tree to copy from, like :meth:`open_tree`. The command must not have changed it.

        A file that has matched a pattern needs no request, and lacks its details like any file of a listing.
        """
        if (entry := self._listed.pop(remote, None)) is None:
            return self.open_tree(remote, will_walk)
        tree = RemoteTree(self.client(remote), remote.path)
        return tree, tree.root_from(entry)

    def is_directory(self, remote: RemotePath) -> bool:
        """Return whether a path ends with a slash or is an existing directory."""
        try:
            return remote.path.endswith("/") or self.client(remote).stat(remote.path).is_directory
        except FileNotFound:
            return False

    def is_hidden(self, remote: RemotePath) -> bool:
        """Return whether an ancestor of an existing path is private."""
        return any(self._private_ancestors(remote))

    def copy_intent(self, source: RemotePath, target: RemotePath | None = None) -> str | None:
        """
        Return the intent that a source's ancestors give its copy, if any.

        :param target: the path of the copy. Unless it is on the same server, any private ancestor counts.
        """
        if not self.is_hidden(source):
            return None
        if target is None or self.client(source) is not self.client(target):
            return PRIVATE
        intent = self.client(source)._copy_intent(source.path, target.path) or PRIVATE
        return None if intent == KEEP else intent

    def forget_modes(self) -> None:
        """Make later calls look up again which ancestors are private."""
        self._is_private.clear()

    def target_tree(self, remote: RemotePath, *, details: bool = False, checksums: bool = False) -> RemoteTree:
        """Return a tree to copy into. It need not exist yet."""
        tree = RemoteTree(self.client(remote), remote.path, remote.server, details=details, checksums=checksums)
        # A write creates the missing ancestors, or reports the error itself.
        with suppress(FileNotFound, NotADirectory, PermissionDenied, InvalidPath):
            for path in self._private_ancestors(remote):
                tree.private_directories.add(path)
        return tree

    def _private_ancestors(self, remote: RemotePath) -> Iterator[str]:
        ancestor = RemotePath(remote.server, "")
        for name in posixpath.normpath(remote.path).split("/")[1:-1]:
            ancestor = RemotePath(remote.server, ancestor.join(name))
            if ancestor not in self._is_private:
                entry = self.client(remote).stat(ancestor.path)
                self._is_private[ancestor] = entry.is_directory and entry.is_private
            if self._is_private[ancestor]:
                yield ancestor.path

    def glob_all(self, patterns: Iterable[str], failures: Failures, *, unique: bool = True) -> list[RemotePath]:
        """
        Return the paths that match any of the arguments. A pattern without matches is added to ``failures``.

        :param unique: whether to omit repetitions.
        """
        remotes = [parse(text) for text in patterns]

        def on_known_servers() -> Iterator[RemotePath]:
            for remote in remotes:
                self.client(remote)  # an unknown server ends the command
                yield remote

        matches = attempt_all(
            lambda each: list(self.glob(each)),
            on_known_servers(),
            failures.add,
            label=lambda _: "",
            jobs=IN_FLIGHT if sum(is_pattern(each.path) for each in remotes) > 1 else 1,
        )
        found = [path for _, paths in matches for path in paths]
        return list(dict.fromkeys(found)) if unique else found

    def glob(self, remote: RemotePath) -> Iterator[RemotePath]:
        """
        Yield the paths that match a pattern with ``*`` and ``?``. A path without wildcards yields itself.

        If an entry's name is literally the pattern, only that entry matches.

        :raises FileNotFound: nothing matches.
        """
        if not is_pattern(remote.path):
            yield remote
            return
        client = self.client(remote)
        found = False
        for path, entry in _expand(client, [part for part in remote.path.split("/") if part]).items():
            found = True
            if entry is not None and not (entry.is_directory or entry.is_private):
                self._listed[RemotePath(remote.server, path)] = entry
            yield RemotePath(remote.server, path + ("/" if remote.path.endswith("/") else ""))
        if not found:
            raise FileNotFound(f"no match for {remote.path}", code=FileNotFound.code)


def is_pattern(text: str) -> bool:
    """Return whether a path or a name contains a wildcard."""
    return "*" in text or "?" in text


def _expand(client: Client, parts: list[str]) -> dict[str, Entry | None]:
    """Return the existing paths that match the segments of a pattern, with their entries if those were listed."""
    paths: dict[str, Entry | None] = {"": None}
    for number, part in enumerate(parts, 1):
        if is_pattern(part):
            matches = run_all(partial(_matches, client, part, number == len(parts)), paths)
            paths = {path: entry for found in matches for path, entry in found.items()}
        else:
            paths = dict.fromkeys(f"{path}/{part}" for path in paths)
    if is_pattern(parts[-1]):
        return paths
    return {path: None for path, exists in zip(paths, run_all(client.exists, paths), strict=True) if exists}


def _matches(client: Client, part: str, is_last: bool, directory: str) -> dict[str, Entry]:
    entries = list(_entries(client, directory or "/"))
    # Brackets and braces are common in paths, and must not make rm delete other entries.
    pattern = re.compile(translate(escape(part, keep="*?")), re.DOTALL)
    found = [entry for entry in entries if entry.name == part] or [
        entry for entry in entries if pattern.fullmatch(entry.name) and (entry.is_directory or is_last)
    ]
    return {f"{directory}/{entry.name}": entry for entry in found}


def _entries(client: Client, directory: str) -> Iterator[Entry]:
    try:
        yield from client.list(directory)
    except FileNotFound, NotADirectory:
        return
