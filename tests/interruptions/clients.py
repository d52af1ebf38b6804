"""The interface between the harness and a client program."""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

DIRECTIONS = ("upload", "download")
STALL_SECONDS = 40


@dataclass(frozen=True)
class Result:
    """The exit status and the messages of a client. A library has status 1 if it raised an exception."""

    status: int
    output: str = ""


@dataclass(frozen=True)
class Transfer:
    """
    One run of a client.

    :ivar server: one of :mod:`tests.interruptions.servers`, for its credentials.
    :ivar port: the proxy's port on 127.0.0.1. All runs of a case have the same one.
    :ivar name: the file's name in the server's directory.
    :ivar resumes: whether to use the client's resume option.
    """

    server: Any
    port: int
    direction: str
    local: Path
    name: str
    resumes: bool = False

    @property
    def is_upload(self):
        return self.direction == "upload"

    @property
    def remote(self):
        """The file's absolute path on the server."""
        return f"{self.server.directory}/{self.name}"

    @property
    def home(self):
        """A directory for the client's own files, which all runs of a case share."""
        return self.local.parent

    def run(self, *command, stdin="", environment=None):
        """Run a program in :attr:`home`, with no settings of the current user. Fail if it stalls."""
        command = [str(each) for each in command]
        assert shutil.which(command[0]), f"{command[0]} is missing: install it with 'make servers'"
        variables = {"PATH": os.environ["PATH"], "HOME": str(self.home), **(environment or {})}
        # A pipe would stay open for as long as any child of the program runs.
        with tempfile.TemporaryFile("w+", errors="replace") as output:
            streams = {"stdin": subprocess.PIPE, "stdout": output, "stderr": output}
            with subprocess.Popen(
                command, cwd=self.home, env=variables, start_new_session=True, **streams
            ) as child:
                try:
                    child.communicate(stdin.encode(), STALL_SECONDS)
                except subprocess.TimeoutExpired:
                    os.killpg(child.pid, signal.SIGKILL)
                    output.seek(0)
                    raise AssertionError(f"{command} stalled:\n{output.read()[-2000:]}") from None
            output.seek(0)
            return Result(child.returncode, output.read())


@dataclass(frozen=True, eq=False)
class Client:
    """
    A client program or library.

    :ivar run: performs a transfer with the client's default retries, and returns when nothing is left in flight.
    :ivar resumable: the directions in which the client has a resume option.
    :ivar known_failures: maps a description to a predicate of the cases in which the client can report success with
        wrong bytes against any server. The harness accepts that only if the reference server gives the same result.
    """

    name: str
    run: Callable[[Transfer], Result]
    directions: tuple[str, ...] = DIRECTIONS
    resumable: tuple[str, ...] = ()
    known_failures: Mapping[str, Callable[[Any], bool]] = field(default_factory=dict)
