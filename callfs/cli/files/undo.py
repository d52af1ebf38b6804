"""Tells the user how to undo a deletion, with commands that can be pasted into a shell."""

__lazy_modules__ = ["callfs.client.values.retention"]

import posixpath
from collections.abc import Iterable, Sequence
from datetime import timedelta

from callfs.cli.files.common import local_time, utc_time
from callfs.cli.files.remote_paths import RemotePath
from callfs.client.values.retention import Retention
from callfs.runtime.portable import WINDOWS, quote

_MAX_SEPARATE_HINTS = 10


def quoted(remote: RemotePath) -> str:
    """Return a remote path as one word for a shell. Unprintable characters are written as escapes."""
    path = posixpath.normpath(remote.path)
    text = f"{remote.server}:{path}" if remote.server else path
    if WINDOWS or text.isprintable():
        return quote(text)
    escaped = (
        character
        if character.isprintable() and character not in "'\\"
        else "".join(f"\\{byte:03o}" for byte in character.encode("utf-8", "surrogateescape"))
        for character in text
    )
    return f"$'{''.join(escaped)}'"


def _expiry_text(retentions: Sequence[Retention]) -> str:
    """Return the earliest expiry, with what can cause an earlier purge."""
    text = local_time(min(each.expires_at for each in retentions))
    if not (shortages := {name for each in retentions for name in each.unless_full}):
        return text
    return f"{text}, unless {'your quota or a disk' if 'quota' in shortages else 'a disk'} fills up"


def removal_hints(deleted: Sequence[tuple[RemotePath, Retention]]) -> list[str]:
    """Return a hint for each deleted entry, or one for each server if there are many."""
    if len(deleted) <= _MAX_SEPARATE_HINTS:
        # A directory must be restored before the entries that were deleted from it earlier.
        return [
            f"Kept until {_expiry_text([retention])}. To undo: callfs trash restore {quoted(remote)} "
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


def history_hint(path: str) -> str:
    """Return the commands that recover a path, as the user has typed it, without a backup."""
    word = quoted(RemotePath("", path or "PATH"))
    return (
        f"To get a deleted file or directory back from the trash: callfs trash restore {word}\n"
        f"To list the earlier versions of a file: callfs versions {word}\n"
        f"To restore one of them: callfs versions {word} --restore ID"
    )


def rollback_hint(directory: RemotePath, retentions: Iterable[Retention]) -> str:
    """Return the hint for many deletions below a directory. It uses the server's clock."""
    retentions = list(retentions)
    before = utc_time(min(each.retained_at for each in retentions) - timedelta(microseconds=1))
    return (
        f"The deleted entries are kept until {_expiry_text(retentions)}. To restore them, and whatever is "
        f"deleted or overwritten there later: callfs rollback {quoted(directory)} --to {before}"
    )
