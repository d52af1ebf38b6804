"""
Runs restic 0.14 or newer. Secrets reach it only through its environment.

Its cache is ``.offsite-cache`` in the backup directory.
"""

from __future__ import annotations

import json
import os
import pwd
import re
import shutil
import signal
import socket
import subprocess  # nosec B404
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from callfs.offline.offsite.repository import CA_FILE, Repository
from callfs.offline.reporting import SILENT, CommandFailed, Reporter

_INHERITED = ("PATH", "HOME", "TMPDIR", "TZ", "SSH_AUTH_SOCK", "AWS_EC2_METADATA_DISABLED")
_STALE_SECONDS = 31 * 60
"""The time after which an unchanged lock is abandoned. A running restic replaces its lock every five minutes."""
_LOCK_POLL_SECONDS = 30
_STOP_SECONDS = 20
_MAX_MESSAGE = 600
_ABSENT = re.compile(
    r"(config file|open repository|Fatal: repository).*"
    r"((key|bucket|file|repository|object|blob|container|>) does(n't| not) exist|no such file|\b404\b|Not ?Found)"
)


class ResticFailed(CommandFailed):
    """
    Restic has exited with an error.

    :ivar errors: all that it wrote to stderr.
    :ivar output: all that it wrote to stdout.
    """

    def __init__(self, message: str, errors: str, output: str) -> None:
        super().__init__(message)
        self.errors, self.output = errors, output


class Restic:
    """
    The program, for one repository.

    :param cache: the directory for restic's cache, or ``None`` to use none.
    :param account: the user as whom root runs it.
    :param seconds: the time limit of all calls together.
    :raises CommandFailed: restic is not installed.
    """

    def __init__(
        self,
        repository: Repository,
        *,
        cache: Path | None = None,
        account: pwd.struct_passwd | None = None,
        seconds: float | None = None,
        report: Reporter = SILENT,
    ) -> None:
        program = shutil.which("restic")
        if program is None:
            raise CommandFailed("off-site backups need restic; install it with 'apt install restic'")
        self.repository = repository
        self._report = report
        self._process: subprocess.Popen[str] | None = None
        self._deadline = None if seconds is None else time.monotonic() + seconds
        self._command = [program, "--no-cache" if cache is None else f"--cache-dir={cache.absolute()}"]
        if ca_file := repository.variables.get(CA_FILE):
            self._command.append(f"--cacert={ca_file}")  # only restic 0.16 and newer read the variable
        self._environment = {name: os.environ[name] for name in _INHERITED if name in os.environ}
        self._user: dict[str, Any] = {}
        if account is not None and account.pw_uid != os.geteuid():
            groups = os.getgrouplist(account.pw_name, account.pw_gid)
            self._user = {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": groups}
            self._environment["HOME"] = account.pw_dir
            self._environment.pop("TMPDIR", None)
        self._environment.update(repository.variables)

    def exists(self) -> bool:
        """
        Return whether the repository has been created.

        :raises CommandFailed: that cannot be determined, or the password is wrong.
        """
        try:
            self.run("cat", "config", "--no-lock")
        except ResticFailed as error:
            # Restic also suspects a missing repository after other errors, and creating one could then destroy it.
            if _ABSENT.search(error.errors):
                return False
            raise
        return True

    def run(self, *arguments: str, cwd: Path = Path("/")) -> str:
        """
        Run a command, and return its output. Wait while another process has locked the repository.

        :raises CommandFailed: the command has failed, or the time limit is reached.
        """
        first_seen: dict[str, float] = {}
        while True:
            try:
                return self._execute(*arguments, cwd=cwd)
            except ResticFailed as error:
                if "repository is already locked" not in error.errors:
                    raise
                if self._deadline is not None and time.monotonic() + _LOCK_POLL_SECONDS > self._deadline:
                    raise
            is_first = not first_seen
            if not self._remove_abandoned_locks(first_seen):
                if is_first:
                    self._report.say(f"Waiting for another process, which has locked {self.repository}.")
                time.sleep(_LOCK_POLL_SECONDS)

    def interrupt(self) -> None:
        """Tell a running command to stop. Any thread may call this."""
        if self._process is not None:
            self._process.send_signal(signal.SIGINT)

    def _remove_abandoned_locks(self, first_seen: dict[str, float]) -> bool:
        """
        Remove the locks if all are abandoned, and return whether they are gone.

        ``restic unlock`` alone would trust this machine's clock, and take another user's process for a dead one.
        """
        now = time.monotonic()
        ages = {lock: now - first_seen.setdefault(lock, now) for lock in self._locks()}
        if not ages or not all(age > _STALE_SECONDS or self._has_ended(lock) for lock, age in ages.items()):
            return False
        self._execute("unlock")
        return ages.keys().isdisjoint(self._locks())

    def _locks(self) -> list[str]:
        return self._execute("list", "locks", "--no-lock", "--quiet").split()

    def _has_ended(self, lock: str) -> bool:
        """Return whether a lock is that of a process on this machine that no longer exists."""
        with suppress(ResticFailed, ValueError, KeyError, PermissionError):
            holder = json.loads(self._execute("cat", "lock", lock, "--no-lock", "--quiet"))
            try:
                os.kill(holder["pid"], 0)
            except ProcessLookupError:
                return bool(holder["hostname"] == socket.gethostname())
        return False

    def _execute(self, *arguments: str, cwd: Path = Path("/")) -> str:
        seconds = None if self._deadline is None else max(0, self._deadline - time.monotonic())
        with subprocess.Popen(  # nosec B603
            [*self._command, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            encoding="utf-8",
            errors="replace",
            env=self._environment,
            cwd=cwd,
            **self._user,
        ) as process:
            self._process = process
            try:
                output, errors = process.communicate(timeout=seconds)
            except subprocess.TimeoutExpired as error:
                cause = self._summarize((error.stderr or b"").decode(errors="replace"))
                text = (
                    f"'restic {arguments[0]}' did not finish in time: {cause or 'the connection is slow or down'}"
                )
                raise CommandFailed(text) from None
            finally:
                _stop(process)
        if process.returncode:
            cause = self._summarize(errors) or f"exit status {process.returncode}"
            raise ResticFailed(f"'restic {arguments[0]}' failed: {cause}", errors, output)
        return str(output)

    def _summarize(self, errors: str) -> str:
        """Return restic's messages as one short line, without secrets and stack traces."""
        text = errors.partition("\ngithub.com/restic/")[0].partition("Is there a repository at")[0]
        text = " ".join(self.repository.redact(text).replace("Fatal: ", "").split()).removesuffix(".")
        if len(text) > _MAX_MESSAGE:
            text = f"{text[: _MAX_MESSAGE // 2]} ... {text[-_MAX_MESSAGE // 2 :]}"
        return "".join(character if character.isprintable() else "?" for character in text)


def _stop(process: subprocess.Popen[str]) -> None:
    process.send_signal(signal.SIGINT)  # with this signal, restic removes its lock
    try:
        process.wait(_STOP_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
