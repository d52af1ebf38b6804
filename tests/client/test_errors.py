"""The client's errors are also built-in errors, and the commands still tell them from local ones."""

import copy
import errno
import pickle
import socket

import pytest

from callfs import client
from callfs.cli.files.failures import exit_status_for, format_error, is_fatal
from callfs.cli.files.local_tree import LocalTree
from callfs.client import ApiError, CallFSError, Client, ConnectionFailed
from callfs.client.downloads import DownloadStalled

KINDS = [kind for kind in vars(client).values() if isinstance(kind, type) and issubclass(kind, CallFSError)]


def example(kind):
    if issubclass(kind, ConnectionFailed):
        return kind("message", sent=True)
    return kind("message", status=400, details={"a": 1}) if issubclass(kind, ApiError) else kind("message")


@pytest.mark.parametrize("transport", ["http"], indirect=True)
def test_built_in_errors(files, daemon, home):
    files.write(f"{home}/d/f", b"", private=True)
    with Client(daemon.origin, daemon.keys["bob"]) as bob, Client(daemon.origin, "wrong") as stranger:
        for kind, number, call in [
            (FileNotFoundError, errno.ENOENT, lambda: files.open(f"{home}/nothing")),
            (FileExistsError, errno.EEXIST, lambda: files.copy(f"{home}/d/f", f"{home}/d/f")),
            (IsADirectoryError, errno.EISDIR, lambda: files.open(home)),
            (NotADirectoryError, errno.ENOTDIR, lambda: list(files.list(f"{home}/d/f"))),
            (NotADirectoryError, errno.ENOTDIR, lambda: files.write(f"{home}/d/f/g", b"")),
            (OSError, errno.ENOTEMPTY, lambda: files.remove(f"{home}/d")),
            (PermissionError, errno.EACCES, lambda: bob.read(f"{home}/d/f")),
            (PermissionError, errno.EACCES, lambda: stranger.exists(home)),
        ]:
            with pytest.raises(kind) as raised:
                call()
            assert (isinstance(raised.value, CallFSError), raised.value.errno) == (True, number)
    found = [files.exists(home + path) for path in ("", "/d/f", "/nothing", "/d/f/g")]
    assert found == [True, True, False, False]


def test_connection_errors():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        files = Client(f"http://127.0.0.1:{silent.getsockname()[1]}", "key", timeout_seconds=0.05)
        with pytest.raises(TimeoutError) as raised:
            files.stat("/")
    assert (isinstance(raised.value, ConnectionFailed), raised.value.errno) == (True, errno.ETIMEDOUT)
    with pytest.raises(ConnectionError, match=r"^cannot connect"):
        files.exists("/")


@pytest.mark.parametrize("kind", KINDS)
def test_message_and_copies(kind):
    error = example(kind)
    error.add_note("note")
    for each in (error, pickle.loads(pickle.dumps(error)), copy.copy(error), copy.deepcopy(error)):
        assert (type(each), str(each), each.args, vars(each)) == (kind, "message", ("message",), vars(error))
        if isinstance(error, OSError):
            assert (each.errno, each.strerror) == (error.errno, "message")
            assert each.errno in errno.errorcode


@pytest.mark.parametrize(
    ("kind", "fatal", "status"),
    [
        (ConnectionFailed, True, 6),
        (client.ConnectionTimedOut, True, 6),
        (DownloadStalled, False, 6),
        (client.AuthenticationFailed, True, 4),
        (client.QuotaExceeded, True, 1),
        (client.FileNotFound, False, 3),
        (client.NotAFile, False, 1),
    ],
)
def test_commands_do_not_take_them_for_local_errors(kind, fatal, status, tmp_path):
    with pytest.raises(kind) as raised, LocalTree(str(tmp_path)).open_parent("local name"):
        raise example(kind)
    error = raised.value
    assert (is_fatal(error), exit_status_for(error), error.filename) == (fatal, status, None)
    assert format_error(error).startswith("message")
