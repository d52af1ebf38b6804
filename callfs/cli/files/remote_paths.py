"""Parses remote paths of the form ``[NAME:]PATH`` and expands the wildcards ``*`` and ``?``."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property

from callfs.cli.files import servers
from callfs.cli.files.failures import UsageFailure
from callfs.client import Client, Entry, FileNotFound, NotADirectory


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
        """The last segment of the path."""
        return self.path.rstrip("/").rpartition("/")[2]

    def join(self, relative: str) -> str:
        """Return the path of a descendant."""
        return f"{self.path.rstrip('/')}/{relative}"


def parse(text: str) -> RemotePath:
    """Parse ``[NAME:]PATH``. Text that starts with a slash has no server name."""
    name, colon, path = text.partition(":")
    if not colon or (name and servers.NAME.fullmatch(name) is None):
        name, path = "", text
    return RemotePath(name, re.sub("/+", "/", f"/{path}"))


def is_remote(text: str) -> bool:
    """Return whether an argument is a remote path, that is, whether it starts with ``NAME:`` or ``:``."""
    name, colon, _ = text.partition(":")
    return bool(colon) and (not name or servers.NAME.fullmatch(name) is not None)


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
    """The clients that a command uses, one per server."""

    def __init__(self) -> None:
        self._clients: dict[str, Client] = {}

    def client(self, remote: RemotePath) -> Client:
        """
        Return the client for a remote path.

        :raises UsageFailure: the server is unknown.
        """
        if remote.server not in self._clients:
            self._clients[remote.server] = servers.find_server(remote.server, os.environ).client()
        return self._clients[remote.server]

    def common_client(self, *remotes: RemotePath) -> Client:
        """
        Return the client for remote paths that must be on the same server.

        :raises UsageFailure: the paths are on different servers.
        """
        if len({remote.server for remote in remotes}) > 1:
            raise UsageFailure("source and target must be on the same server")
        return self.client(remotes[0])

    def glob(self, remote: RemotePath) -> Iterator[RemotePath]:
        """
        Yield the paths that match a pattern with ``*`` and ``?``. A path without wildcards yields itself.

        If an entry's name is literally the pattern, only that entry matches.

        :raises FileNotFound: nothing matches.
        """
        if not _is_pattern(remote.path):
            yield remote
            return
        client = self.client(remote)
        found = False
        for path in _expand(client, "/", [part for part in remote.path.split("/") if part]):
            found = True
            yield RemotePath(remote.server, path + ("/" if remote.path.endswith("/") else ""))
        if not found:
            raise FileNotFound(f"no match for {remote.path}", code=FileNotFound.code)


def _is_pattern(text: str) -> bool:
    return "*" in text or "?" in text


def _expand(client: Client, directory: str, parts: list[str]) -> Iterator[str]:
    part, *rest = parts
    names = [part]
    if _is_pattern(part):
        entries = list(_entries(client, directory))
        pattern = re.compile(re.escape(part).replace(r"\*", ".*").replace(r"\?", "."), re.DOTALL)
        names = [entry.name for entry in entries if entry.name == part] or [
            entry.name for entry in entries if pattern.fullmatch(entry.name) and (entry.is_directory or not rest)
        ]
    for name in names:
        path = f"{directory.rstrip('/')}/{name}"
        if rest:
            yield from _expand(client, path, rest)
        elif _is_pattern(part) or _exists(client, path):
            yield path


def _entries(client: Client, directory: str) -> Iterator[Entry]:
    try:
        yield from client.list(directory)
    except (FileNotFound, NotADirectory):
        return


def _exists(client: Client, path: str) -> bool:
    try:
        client.stat(path)
    except (FileNotFound, NotADirectory):
        return False
    return True
