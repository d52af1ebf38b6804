"""
The fallback for servers that ignore intents: those up to 0.4.0, and clusters that still have such a node.

It also serves a key that may not read the policy. Unlike an intent, it takes several requests, so a refused write
can leave its target private.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace

from callfs.client import calls, local_files
from callfs.client.arguments import ServerPath, mode_text
from callfs.client.base import json_request, path_target
from callfs.client.connections import Request
from callfs.client.errors import ApiError, CallFSError, FileNotFound, NotAFile, PermissionDenied, PreconditionFailed
from callfs.client.files import CREATE_MODE, FileMethods, match_headers, parse_stored, private_headers
from callfs.client.readers import CLOSED, DIRECTORY, PRIVATE
from callfs.client.values import Entry, Stored

Send = Callable[[str, Mapping[str, str]], Stored]

_MUST_EXIST = {"If-Match": "*"}


def write_private(
    client: FileMethods,
    path: str,
    conditions: Mapping[str, str],
    send: Send,
    token: str,
    if_private: ServerPath | None,
) -> Stored:
    """
    Write a file that is private before it receives its content.

    The oldest servers create every file readable by all users. A new file is then created empty under a temporary
    name, made private, filled and then renamed.

    :param send: writes the content to a path, with the given precondition headers.
    :param token: 16 hexadecimal digits for the temporary name.
    """
    entry = find(client, path)
    if path.endswith("/") or (entry is not None and entry.is_directory):
        raise NotAFile(f"{path} is a directory")
    if entry is not None:
        return _overwrite_private(client, path, entry, conditions, send)
    if "If-Match" in conditions:
        raise PreconditionFailed(f"{path} does not exist")
    if client._sets_initial_attributes or _keeps_history(client, path.rpartition("/")[0]):
        return replace(send(path, {CREATE_MODE: "0600", "If-None-Match": "*"}), readers=PRIVATE)
    temporary = f"{path.rpartition('/')[0]}/.{token}{local_files.PARTIAL_SUFFIX}"
    # Never reuse a file that an interrupted attempt left, because another user could have created it instead.
    with suppress(FileNotFound):
        client.remove(temporary)
    try:
        is_new = {"If-None-Match": "*", **private_headers(if_private)}
        empty = parse_stored(client._execute(Request(method="PUT", target=path_target(temporary), headers=is_new)))
        client.change(temporary, mode=0o600, if_match=empty.etag)
        stored = send(temporary, _MUST_EXIST)
        fields = {"destination": path, "overwrite": not conditions}
        moved = client._json(json_request("PATCH", path_target(temporary), fields, match_headers(stored.etag)))
    except BaseException:
        with calls.shielded(), suppress(CallFSError):
            client._send_once(Request(method="DELETE", target=path_target(temporary))).read()
        raise
    return Stored(moved["path"], stored.etag, True, PRIVATE)


def _keeps_history(client: FileMethods, directory: str) -> bool:
    """Return whether a temporary file would enter the history. If so, all nodes can create private files."""
    try:
        return bool(client.policy(directory).effective_history["keep"])
    except FileNotFound:
        return bool(directory) and _keeps_history(client, directory.rpartition("/")[0])
    except ApiError:
        return False


def _overwrite_private(
    client: FileMethods, path: str, entry: Entry, conditions: Mapping[str, str], send: Send
) -> Stored:
    """Make an existing file private, and then replace its content."""
    # If the file is deleted in the meantime, the write must not create a public one.
    must_exist = {**_MUST_EXIST, **conditions}
    if entry.is_private:
        return replace(send(path, must_exist), readers=PRIVATE)
    client._patch(path, {"mode": mode_text(entry.mode & 0o700)}, conditions, True)
    try:
        return replace(send(path, must_exist), readers=CLOSED)
    except CallFSError as error:
        # The mode is not restored, because another write of private content may rely on it by now.
        error.add_note(f"{path} was made private for the write, and still is")
        raise


def copy_private(client: FileMethods, path: str, existing: Entry | None, send: Send) -> Stored:
    """Copy a file that is private or leaves a private directory. The server closes only a new copy."""
    if existing is not None and not existing.is_directory:
        return _overwrite_private(client, path, existing, {}, send)
    stored = send(path, {})
    if not client.stat(path).is_private:  # the oldest servers ignore the ancestors of a source
        client.change(path, mode=0o600, if_match=stored.etag)
    return replace(stored, readers=PRIVATE)


def ensure_shared(client: FileMethods, source: str, stored: Stored) -> Stored:
    """Open a new copy that a server up to 0.3.0 has made private, because it ignores ``share``."""
    if stored.created and stored.readers == PRIVATE and not (original := client.stat(source)).is_private:
        # With only ``append``, the copy stays private, and its result says so.
        with suppress(PermissionDenied):
            client.change(stored.path, mode=original.mode, if_match=stored.etag)
            return replace(stored, readers=DIRECTORY)
    return stored


def find(client: FileMethods, path: str) -> Entry | None:
    """Return the entry at a path, if there is one."""
    try:
        return client.stat(path)
    except FileNotFound:
        return None
