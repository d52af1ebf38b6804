"""
CallFS's own clients: the commands, the Python client and the fsspec adapter.

Each resumes when it is run again. They also follow a stricter rule: a failed download leaves the local file alone.
"""

import os
import sys
from contextlib import closing
from unittest import mock

import fsspec

import callfs.client
from callfs.client import CallFSError, local_files, piped_uploads, resumed_uploads, retries, servers
from tests.interruptions.clients import DIRECTIONS, Client, Result
from tests.interruptions.http_clients import library, ordered, origin
from tests.interruptions.servers import read_if_exists
from tests.support import daemon


def _environment(transfer):
    """Save the logins ``default``, which uses the proxy, and ``direct``. Return the variables that select them."""
    server = transfer.server
    logins = {
        "default": servers.Server(origin(transfer), server.key),
        "direct": servers.Server(server.daemon.origin, server.daemon.keys[server.user]),
    }
    servers.save(transfer.home / ".config/callfs/servers.json", logins)
    return {"XDG_CONFIG_HOME": f"{transfer.home}/.config", "XDG_CACHE_HOME": f"{transfer.home}/.cache"}


def _command(transfer, *arguments):
    done = daemon.callfs(*map(str, arguments), environment=_environment(transfer))
    return Result(done.returncode, done.stderr)


def _put_or_get(transfer):
    return _command(
        transfer, "put" if transfer.is_upload else "get", *ordered(transfer, transfer.local, transfer.remote)
    )


def _pipe(transfer):
    script = f"cat {transfer.name} | {sys.executable} -m callfs put - {transfer.remote}"
    return transfer.run("sh", "-c", script, environment=_environment(transfer))


def _sync(transfer):
    paths = ordered(transfer, transfer.home, f":{transfer.server.directory}")
    return _command(transfer, "sync", "--default-modes", "--exclude", ".*", *paths)


def _copy_between_servers(transfer):
    """Copy from or to a stand-in for the local file, which is on the server ``direct``."""
    server, name = transfer.server, f"{transfer.name}.local"
    if transfer.local.exists():
        server.write(name, transfer.local.read_bytes())
    paths = ordered(transfer, f"direct:{server.directory}/{name}", f"default:{transfer.remote}")
    result = _command(transfer, "cp", "--force", "--share", *paths)
    if not transfer.is_upload and (copy := server.read(name)) is not None:
        transfer.local.write_bytes(copy)
    return result


def _in_process(function):
    @library(CallFSError)
    def run(transfer):
        with (
            mock.patch.dict(os.environ, _environment(transfer), clear=True),
            mock.patch.object(retries, "INITIAL_DELAY_SECONDS", 0.01),
        ):
            function(transfer)

    return run


@_in_process
def _python(transfer):
    with callfs.client.connect() as client:
        method = client.upload if transfer.is_upload else client.download
        method(*ordered(transfer, transfer.local, transfer.remote))


def _python_resumable(transfer):
    with (
        mock.patch.object(resumed_uploads, "MIN_RESUMABLE_BYTES", 1),
        mock.patch.object(local_files, "MIN_RESUMABLE_BYTES", 1),
    ):
        return _python(transfer)


@_in_process
def _python_stream(transfer):
    content = transfer.local.read_bytes()
    with callfs.client.connect() as client, mock.patch.object(piped_uploads, "PART_BYTES", len(content) * 2 // 3):
        client.write(transfer.remote, iter([content]))


@_in_process
def _fsspec(transfer):
    fs, path = fsspec.filesystem("callfs", skip_instance_cache=True), f"default{transfer.remote}"
    with closing(fs._locate(path)[0]), fs.open(path, "wb" if transfer.is_upload else "rb") as file:
        if transfer.is_upload:
            file.write(transfer.local.read_bytes())
        else:
            transfer.local.write_bytes(file.read())


def _client(name, function, directions=DIRECTIONS):
    def run(transfer):
        before = read_if_exists(transfer.local)
        result = function(transfer)
        assert "Traceback" not in result.output, result.output
        if result.status != 0:
            assert not transfer.resumes, f"the second run failed too: {result.output}"
            assert transfer.is_upload or read_if_exists(transfer.local) == before, "the local file has changed"
        return result

    return Client(name, run, directions, resumable=directions)


PUT_GET = _client("callfs-put-get", _put_or_get)
PIPE = _client("callfs-pipe", _pipe, ("upload",))
SYNC = _client("callfs-sync", _sync)
CP = _client("callfs-cp", _copy_between_servers)
PYTHON = _client("python-plain", _python)
PYTHON_RESUMABLE = _client("python-resumable", _python_resumable)
PYTHON_STREAM = _client("python-stream", _python_stream, ("upload",))
FSSPEC = _client("fsspec", _fsspec)

CLIENTS = (PUT_GET, PIPE, SYNC, CP, PYTHON, PYTHON_RESUMABLE, PYTHON_STREAM, FSSPEC)
