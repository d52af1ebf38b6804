"""Tells the user how to undo a deletion, with commands that can be pasted into a shell."""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Iterable, Sequence
from datetime import timedelta

from callfs.cli.files.common import local_time, utc_time
from callfs.cli.files.remote_paths import RemotePath
from callfs.client import Retention

_MAX_SEPARATE_HINTS = 10


def quoted(remote: RemotePath) -> str:
    """Return a remote path as one word for a shell. Unprintable characters are written as escapes."""
    path = posixpath.normpath(remote.path)
    text = f"{remote.server}:{path}" if remote.server else path
    if text.isprintable():
        return shlex.quote(text)
    escaped = (
        character
        if character.isprintable() and character not in "'\\"
        else "".join(f"\\{byte:03o}" for byte in character.encode("utf-8", "surrogateescape"))
        for character in text
    )
    return f"$'{''.join(escaped)}'"


def removal_hints(deleted: Sequence[tuple[RemotePath, Retention]]) -> list[str]:
    """Return a hint for each deleted entry, or one for each server if there are many."""
    if len(deleted) <= _MAX_SEPARATE_HINTS:
        # A directory must be restored before the entries that were deleted from it earlier.
        return [
            f"Kept until {local_time(retention.expires_at)}. To undo: callfs trash restore {quoted(remote)} "
            f"--version {retention.version}"
            for remote, retention in reversed(deleted)
        ]
    hints = []
    for server in dict.fromkeys(remote.server for remote, _ in deleted):
        paths, retentions = zip(
            *((each.path, kept) for each, kept in deleted if each.server == server), strict=True
        )
        directory = posixpath.commonpath(map(posixpath.normpath, paths))
        hints.append(rollback_hint(RemotePath(server, directory), retentions))
    return hints


def rollback_hint(directory: RemotePath, retentions: Iterable[Retention]) -> str:
    """Return the hint for many deletions below a directory. It uses the server's clock."""
    times, expiries = zip(*((each.retained_at, each.expires_at) for each in retentions), strict=True)
    before = utc_time(min(times) - timedelta(microseconds=1))
    return (
        f"The deleted entries are kept until {local_time(min(expiries))}. To restore them, and whatever is deleted "
        f"or overwritten there later: callfs rollback {quoted(directory)} --to {before}"
    )
