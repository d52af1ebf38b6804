"""Runs the command of ``--notify``."""

import os
import shlex
import shutil
import signal
import threading
from concurrent.futures import Future
from contextlib import suppress

from callfs.cli.files.common import printable
from callfs.cli.files.failures import UsageFailure

_WAIT_SECONDS = 30
"""The time after which a command that is still running, such as a dialog, counts as successful."""


class Notifier:
    """
    A command that tells the user about one directory.

    :param command: a program, or its words with a shell's quoting. No shell runs it.
    :raises UsageFailure: there is no such program.
    """

    def __init__(self, command: str, directory: str) -> None:
        try:
            self._words = [command] if os.path.isfile(command) else shlex.split(command)
        except ValueError as error:
            raise UsageFailure(f"--notify is not a valid command: {error}") from None
        if not self._words or (program := shutil.which(os.path.expanduser(self._words[0]))) is None:
            name = next(iter(self._words), "")
            raise UsageFailure(f"--notify cannot run the program '{name}'; install it, or give its full path")
        self._program = program
        self._directory = os.path.abspath(directory)

    def send(self, event: str, message: str) -> None:
        """Run the command with a message as its last argument, or raise :class:`OSError`."""
        # The message starts with a slash, so that no program takes it for an option.
        arguments = [*self._words, printable(f"{self._directory}: {message}")]
        process = os.posix_spawn(
            self._program,
            arguments,
            {**os.environ, "CALLFS_SYNC_EVENT": event, "CALLFS_SYNC_DIRECTORY": self._directory},
            # The sync's standard output may be JSON.
            file_actions=[(os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0), (os.POSIX_SPAWN_DUP2, 2, 1)],
            setsigmask=(),
            setsigdef=(signal.SIGPIPE,),
        )
        ended = Future[int]()
        threading.Thread(target=lambda: ended.set_result(os.waitpid(process, 0)[1]), daemon=True).start()
        with suppress(TimeoutError):
            if status := os.waitstatus_to_exitcode(ended.result(_WAIT_SECONDS)):
                raise OSError(f"{self._words[0]} ended with status {status}")
