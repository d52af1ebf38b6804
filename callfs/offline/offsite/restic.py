"""
Runs restic 0.14 or newer. Secrets reach it only through its environment.

Its cache is ``.offsite-cache`` in the backup directory.
"""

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

from callfs.offline.offsite import messages
from callfs.offline.offsite.repository import CA_FILE, Repository
from callfs.offline.reporting import SILENT, CommandFailed, Reporter
from callfs.runtime.file_status import matching

_LOCAL_PROGRAMS = "/usr/local/bin"
_INHERITED = ("PATH", "HOME", "TMPDIR", "TZ", "SSH_AUTH_SOCK", "AWS_EC2_METADATA_DISABLED")
_STALE_SECONDS = 31 * 60
"""The time after which an unchanged lock is abandoned. A running restic replaces its lock every five minutes."""
_LOCK_POLL_SECONDS = 30
_STOP_SECONDS = 20
_MAX_MESSAGE = 600
_WATCH_SECONDS = 0.5
_OLDEST = (0, 14)
_UPGRADE_ADVICE = (
    "off-site backups need 0.14 or newer. Download the binary from https://restic.net, and install it with "
    "'install -m 755 FILE /usr/local/bin/restic'"
)
"""Distributions disable ``restic self-update``."""
_LOCKS_ADVICE = (
    "the storage refuses to delete restic's lock. Allow the key to delete below locks/, which holds no backups; "
    "that is necessary even with KEEP_ALL_SNAPSHOTS"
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
    :param is_probe: whether the first failure to open the repository is final, because a person is waiting.
    :param tolerates_old: whether an old restic only causes a warning, so that backups which work with it continue.
    :raises CommandFailed: restic is not installed, or is too old.
    :ivar inherited: the descriptors that the program keeps open.
    :ivar has_skipped_damage: whether a download has found damage in the repository.
    :ivar warnings: all that the last successful command wrote to stderr. It may contain secrets.
    """

    def __init__(
        self,
        repository: Repository,
        *,
        cache: Path | None = None,
        account: pwd.struct_passwd | None = None,
        seconds: float | None = None,
        is_probe: bool = False,
        tolerates_old: bool = False,
        report: Reporter = SILENT,
    ) -> None:
        program = shutil.which("restic", path=_search_path())
        if program is None:
            raise CommandFailed("off-site backups need restic; install it with 'apt install restic' or the like")
        self.repository = repository
        self.inherited: tuple[int, ...] = ()
        self.has_skipped_damage = False
        self.warnings = ""
        self._is_probe = is_probe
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
        self._check_version(program, tolerates_old)
        if cache is not None:
            _drop_cached_snapshots(cache)

    def _check_version(self, program: str, tolerates_old: bool) -> None:
        """Refuse an old restic, whose errors would blame the repository. An unknown format may be a newer one."""
        found = re.match(r"restic ((\d+)\.(\d+)\S*)", self._execute("version"))
        if found is not None and (int(found[2]), int(found[3])) < _OLDEST:
            problem = f"{program} has the version {found[1]}, but {_UPGRADE_ADVICE}"
            if not tolerates_old:
                raise CommandFailed(problem)
            self._report.warn(f"Warning: {problem}.")

    def exists(self) -> bool:
        """
        Return whether the repository has been created.

        :raises CommandFailed: that cannot be determined, or the password is wrong.
        """
        try:
            self.run("cat", "config", "--no-lock")
        except ResticFailed as error:
            # Restic also suspects a missing repository after other errors, and creating one could then destroy it.
            if messages.lacks_repository(error.errors):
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
        with subprocess.Popen(  # nosec B603
            [*self._command, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            encoding="utf-8",
            errors="replace",
            env=self._environment,
            cwd=cwd,
            pass_fds=self.inherited,
            **self._user,
        ) as process:
            self._process = process
            try:
                output, errors = self._watch(process, arguments[0])
            finally:
                _stop(process)
        errors = messages.as_text(errors)
        if messages.cannot_unlock(errors):
            raise CommandFailed(_LOCKS_ADVICE)
        if process.returncode:
            cause = self.summarize(errors) or f"exit status {process.returncode}"
            raise ResticFailed(f"'restic {arguments[0]}' failed: {cause}", errors, output)
        self.warnings = errors
        return output

    def _watch(self, process: subprocess.Popen[str], name: str) -> tuple[str, str]:
        """Return the output and the errors of a command, or raise as soon as it cannot succeed."""
        while True:
            try:
                return process.communicate(timeout=_WATCH_SECONDS)
            except subprocess.TimeoutExpired as pending:
                output, errors = (
                    (each or b"").decode(errors="replace") for each in (pending.stdout, pending.stderr)
                )
            is_uploading = name == "backup" and '"summary"' not in output
            if messages.cannot_unlock(errors) and not is_uploading:
                process.kill()  # after a gentler signal, it would try again
                raise CommandFailed(_LOCKS_ADVICE)
            if messages.is_hopeless(errors, self._is_probe):
                raise ResticFailed(f"'restic {name}' failed: {self.summarize(errors)}", errors, output)
            if self._deadline is not None and time.monotonic() > self._deadline:
                cause = self.summarize(errors) or "the connection is slow or down"
                raise CommandFailed(f"'restic {name}' did not finish in time: {cause}")

    def summarize(self, errors: str) -> str:
        """Return restic's messages as one short line, without secrets and stack traces."""
        text = errors.partition("\ngithub.com/restic/")[0].partition("Is there a repository at")[0]
        text = "\n".join(dict.fromkeys(re.sub(r"returned error, retrying after \S+", "failed:", text).splitlines()))
        text = " ".join(self.repository.redact(text).replace("Fatal: ", "").split()).removesuffix(".")
        if len(text) > _MAX_MESSAGE:
            text = f"{text[: _MAX_MESSAGE // 2]} ... {text[-_MAX_MESSAGE // 2 :]}"
        return "".join(character if character.isprintable() else "?" for character in text)


def _drop_cached_snapshots(cache: Path) -> None:
    """
    Make restic read the small files of the snapshots from the repository.

    An intact copy would hide damage that a restore then meets. An older restic also trusts a damaged copy, and the
    repository would get the blame.
    """
    with suppress(OSError):  # restic cannot use such a cache either
        for directory in matching(cache, "*/snapshots/*"):
            shutil.rmtree(directory)


def _stop(process: subprocess.Popen[str]) -> None:
    process.send_signal(signal.SIGINT)  # with this signal, restic removes its lock
    try:
        process.wait(_STOP_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()


def _search_path() -> str:
    """Return the ``PATH``, with the directory of a downloaded restic before the system's. RHEL's sudo omits it."""
    directories = os.get_exec_path()
    system = [index for index, each in enumerate(directories) if each in ("/bin", "/usr/bin")]
    if system and _LOCAL_PROGRAMS not in directories:
        directories.insert(system[0], _LOCAL_PROGRAMS)
    return os.pathsep.join(directories)
