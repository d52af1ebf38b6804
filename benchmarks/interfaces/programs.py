"""
The interfaces whose client is part of the cost: SFTP, the command line and the Python clients.

Each client is used in its usual way, so the command line, fsspec and asyncio work on several files at once.
"""

import asyncio
import shutil
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from benchmarks.clients import UnexpectedResponse
from benchmarks.interfaces.base import Files, Interface, Stopwatch
from benchmarks.servers import USER
from benchmarks.sftp_servers import SftpServer
from callfs.client import AsyncClient, Client
from callfs.client.fsspec_adapter import CallFSFileSystem
from tests.support.daemon import Daemon
from tests.support.forking import child_environment
from tests.support.sftp import openssh_options
from tests.support.sshd import new_key, public_key


@contextmanager
def _download_directory(files: Files) -> Iterator[Path]:
    """Yield an empty directory, then check that it has the files, and delete it."""
    directory = files.directory.with_name("downloads")
    directory.mkdir()
    yield directory
    files.check_contents((directory / name).read_bytes() for name in files.contents)
    shutil.rmtree(directory)


class Sftp(Interface):
    """OpenSSH's ``sftp``, which has already signed in. The server has no extension for copies."""

    def __init__(self, node: Daemon, stopwatch: Stopwatch) -> None:
        super().__init__(node, stopwatch)
        identity = new_key(node.folder / "identity")
        with Client(node.origin, node.keys[USER]) as client:
            client.create_key(ssh_public_key=public_key(identity))
        server = SftpServer(node.pid, [*openssh_options(node, node.folder, identity), f"{USER}@{node.host}"])
        self._session = self.enter_context(server.session())

    def _run(self, command: str) -> list[str]:
        with self.stopwatch.running():
            return self._session.output_of(command)

    def store(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        self._run(f'put "{files.directory}"/* {directory}')

    def read(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        with _download_directory(files) as target:
            self._run(f'get {directory}/* "{target}"')

    def list(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        files.check_names(line.split()[-1] for line in self._run(f"ls -l {directory}"))

    def delete(self, _files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        self._run(f"rm {directory}/*")


class CommandLine(Interface):
    """The ``callfs`` command of the node's version, with cached bytecode. Each operation is one command."""

    def __init__(self, node: Daemon, stopwatch: Stopwatch) -> None:
        super().__init__(node, stopwatch)
        self._environment = child_environment(node.environment) | {
            "CALLFS_CLIENT_URL": node.origin,
            "CALLFS_CLIENT_KEY": node.keys[USER],
            "PYTHONDONTWRITEBYTECODE": "",
            "PYTHONUNBUFFERED": "",
            "PYTHONPYCACHEPREFIX": str(node.folder / "bytecode"),
            **dict.fromkeys(("XDG_CONFIG_HOME", "XDG_CACHE_HOME", "XDG_STATE_HOME"), str(node.folder / "client")),
        }

    def _run(self, *arguments: str | Path) -> str:
        command = [sys.executable, "-P", "-m", "callfs", *arguments]
        with self.stopwatch.running():
            done = subprocess.run(command, env=self._environment, capture_output=True, text=True, check=False)
        if done.returncode:
            raise UnexpectedResponse(f"callfs {arguments[0]} failed: {done.stderr}")
        return done.stdout

    def store(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        self._run("put", *(files.directory / name for name in files.contents), f"{directory}/")

    def read(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        with _download_directory(files) as target:
            self._run("get", f"{directory}/*", target)

    def list(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        files.check_names(self._run("ls", directory).split())

    def copy(self, _files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        self._run("cp", f"{directory}/*", f"{directory}-copy/")

    def delete(self, _files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        self._run("rm", f"{directory}/*")


class BlockingClient(Interface):
    """:class:`callfs.client.Client`, with one call at a time."""

    def __init__(self, node: Daemon, stopwatch: Stopwatch) -> None:
        super().__init__(node, stopwatch)
        self._client = self.enter_context(Client(node.origin, node.keys[USER]))

    def _for_each[T](self, files: Files, call: Callable[[str], T]) -> Sequence[T]:
        with self.stopwatch.running():
            return [call(name) for name in files.contents]

    def store(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        self._for_each(files, lambda name: self._client.write(f"{directory}/{name}", files.contents[name]))

    def read(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        files.check_contents(self._for_each(files, lambda name: self._client.read(f"{directory}/{name}")))

    def list(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        with self.stopwatch.running():
            names = [entry.name for entry in self._client.list(directory)]
        files.check_names(names)

    def copy(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        self._for_each(files, lambda name: self._client.copy(f"{directory}/{name}", f"{directory}-copy/{name}"))

    def delete(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        self._for_each(files, lambda name: self._client.remove(f"{directory}/{name}"))


class AsyncioClient(Interface):
    """:class:`callfs.client.AsyncClient`, with the calls for all files gathered."""

    def __init__(self, node: Daemon, stopwatch: Stopwatch) -> None:
        super().__init__(node, stopwatch)
        self._runner = self.enter_context(asyncio.Runner())
        self._client = AsyncClient(node.origin, node.keys[USER])
        self.callback(lambda: self._runner.run(self._client.close()))

    def _for_each[T](self, files: Files, call: Callable[[str], Awaitable[T]]) -> Sequence[T]:
        results: list[T] = []  # on leaving, Runner.run formats its task's result

        async def gather() -> None:
            with self.stopwatch.running():
                results.extend(await asyncio.gather(*map(call, files.contents)))

        self._runner.run(gather())
        return results

    def store(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        self._for_each(files, lambda name: self._client.write(f"{directory}/{name}", files.contents[name]))

    def read(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        files.check_contents(self._for_each(files, lambda name: self._client.read(f"{directory}/{name}")))

    def list(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""

        async def names() -> Sequence[str]:
            with self.stopwatch.running():
                return [entry.name async for entry in self._client.list(directory)]

        files.check_names(self._runner.run(names()))

    def copy(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        self._for_each(files, lambda name: self._client.copy(f"{directory}/{name}", f"{directory}-copy/{name}"))

    def delete(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        self._for_each(files, lambda name: self._client.remove(f"{directory}/{name}"))


class Fsspec(Interface):
    """The fsspec adapter, with one call for all files."""

    def __init__(self, node: Daemon, stopwatch: Stopwatch) -> None:
        super().__init__(node, stopwatch)
        self._system = CallFSFileSystem(endpoint_url=node.origin, key=node.keys[USER], skip_instance_cache=True)

    def store(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        with self.stopwatch.running():
            self._system.pipe(dict(zip(_paths(files, directory), files.contents.values(), strict=True)))

    def read(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        with self.stopwatch.running():
            contents = self._system.cat(_paths(files, directory))
        files.check_contents(contents.values())

    def list(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        with self.stopwatch.running():
            entries = self._system.ls(f"default{directory}")
        files.check_names(entry["name"] for entry in entries)

    def copy(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        with self.stopwatch.running():
            self._system.copy(_paths(files, directory), _paths(files, f"{directory}-copy"))

    def delete(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        with self.stopwatch.running():
            self._system.rm(_paths(files, directory))


def _paths(files: Files, directory: str) -> list[str]:
    return [f"default{directory}/{name}" for name in files.contents]
