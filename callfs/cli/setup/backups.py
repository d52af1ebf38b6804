"""The backup directory: its handover to the service's user, and what the timer's rules will remove from it."""

import errno
import os
import pwd
import re
import shutil
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from msgspec.structs import asdict, replace

from callfs.cli.setup.checks import backup_entries, may_access
from callfs.config.rules import has_peers
from callfs.config.schema import Config
from callfs.jobs.health.arrays import is_on_other_disk
from callfs.jobs.health.last_backup import read_backups, read_scheduled_failure
from callfs.offline.backup.retention import DEFAULT_KEEP, DEFAULT_PERIODS, select_kept
from callfs.offline.generation import CLUSTER, NoBackup, Periods, history, read_identity
from callfs.offline.lines import acting_as, may_expire
from callfs.offline.reporting import CommandFailed
from callfs.runtime.file_status import exists

_INCOMING = ".offsite-incoming"
_RULE = re.compile(r"--keep(?:-(daily|weekly|monthly))?[ =]+(\d+)")


def hand_over(
    directory: Path, account: pwd.struct_passwd, undo: list[Callable[[], object]], fds: ExitStack
) -> None:
    """
    Create a directory if necessary, and give it to a user.

    Others may have changed the path since it was checked, so this works through descriptors.

    :param directory: a path without symlinks.
    :param undo: receives the actions that revert the changes. They work until ``fds`` is closed.
    :raises CommandFailed: the path now leads elsewhere, or the directory is not empty.
    """
    parent = _open_exactly(directory.parent, fds)
    with suppress(FileExistsError):
        os.mkdir(directory.name, 0o700, dir_fd=parent)
        undo.append(partial(os.rmdir, directory.name, dir_fd=parent))
    fd = _open_exactly(directory, fds)
    if set(os.listdir(fd)) - {"lost+found"}:
        raise _changed(directory)
    status = os.fstat(fd)
    with suppress(OSError):  # some file systems have no owners
        os.fchown(fd, account.pw_uid, account.pw_gid)
        undo.append(partial(os.fchown, fd, status.st_uid, status.st_gid))


def adopt_backups(directory: Path, account: pwd.struct_passwd) -> None:
    """Give a directory and the backups in it to a user. Other files keep their owners."""
    adopt(directory, backup_entries(directory), account)


def adopt(directory: Path, names: Iterable[str], account: pwd.struct_passwd) -> None:
    """
    Give a directory and some trees in it to a user. The directory comes last, so an interruption is noticed.

    :param directory: a path without symlinks. None is followed below it.
    """

    def give(name: str, parent: int) -> None:
        status = os.lstat(name, dir_fd=parent)
        if status.st_uid != account.pw_uid and stat.S_IFMT(status.st_mode) in (stat.S_IFREG, stat.S_IFDIR):
            with suppress(PermissionError):  # some file systems have no owners
                os.chown(name, account.pw_uid, account.pw_gid, dir_fd=parent, follow_symlinks=False)

    with ExitStack() as fds:
        top = _open_exactly(directory, fds)
        for name in set(os.listdir(top)).intersection(names):
            if stat.S_ISDIR(os.lstat(name, dir_fd=top).st_mode):
                for _, directories, files, parent in os.fwalk(name, dir_fd=top):
                    for each in (*directories, *files):
                        give(each, parent)
            give(name, top)
        if not may_access(account, "-w", directory):
            give(".", top)


@contextmanager
def receiving(directory: Path, name: str) -> Iterator[Path]:
    """Provide a :func:`private_directory` in which to create the entry ``name``, and then move that out."""
    with ExitStack() as fds, private_directory(directory, _INCOMING) as place:
        parent = _open_exactly(directory, fds)
        shutil.rmtree(place / name, ignore_errors=True)
        yield place
        os.rename(place / name, name, dst_dir_fd=parent)
        os.fsync(parent)


@contextmanager
def private_directory(directory: Path, name: str) -> Iterator[Path]:
    """
    Provide a subdirectory in which root can work below another user's directory. It stays if the block fails.

    That user can neither enter the place nor redirect its path, which also works in child processes.
    """
    with ExitStack() as fds:
        parent = _open_exactly(directory, fds)
        with suppress(FileExistsError):
            os.mkdir(name, 0o700, dir_fd=parent)
        fd = _open_exactly(directory / name, fds)
        was_private = os.fstat(fd).st_uid == os.geteuid()
        with suppress(PermissionError):  # some file systems have no owners
            os.fchown(fd, os.geteuid(), os.getegid())
            os.fchmod(fd, 0o700)
        if not was_private:
            for each in os.listdir(fd):
                shutil.rmtree(each, dir_fd=fd)
        yield Path(f"/proc/{os.getpid()}/fd/{fd}")
        shutil.rmtree(name, dir_fd=parent)


def _open_exactly(path: Path, fds: ExitStack) -> int:
    try:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    except OSError as error:
        if error.errno in (errno.ELOOP, errno.ENOTDIR):
            raise _changed(path) from None
        raise
    fds.callback(os.close, fd)
    if os.readlink(f"/proc/self/fd/{fd}") != str(path):  # O_NOFOLLOW covers only the last component
        raise _changed(path)
    return fd


def _changed(path: Path) -> CommandFailed:
    return CommandFailed(f"{path} has changed since it was checked; run the command again")


def present_store(config: Config) -> str | None:
    """Return the ID of the store to which the data directory belongs, if it has one."""
    if config.backend.localfs_root_path is not None:
        with suppress(NoBackup):
            return read_identity(config.backend.localfs_root_path).store_id
    return None


def disk_warnings(config: Config, directory: Path, recovery_file: Path | None) -> Iterator[str]:
    """Yield the risks of a backup directory that shares its disk with the data or the recovery file."""
    place = directory if exists(directory) else directory.parent
    if not is_on_other_disk(place, config.data_paths()):
        yield f"{directory} is not on a separate disk, so one disk failure can destroy both data and backups"
    if recovery_file is not None and not is_on_other_disk(place, [recovery_file.parent]):
        yield (
            f"{recovery_file} may be on the same disk as the backups, so it can be lost with them, and anyone who "
            "has that disk can control the server"
        )


def repository_warnings(config: Config, directory: Path, repository: Path) -> Iterator[str]:
    """Yield the risk of a local restic repository that shares its disk with the data or the backup directory."""
    place = directory if exists(directory) else directory.parent
    for name, paths in (("data", config.data_paths()), ("local backups", [place])):
        if not is_on_other_disk(repository, paths):
            yield (
                f"the off-site repository {repository} may be on the same disk as the {name}, so one disk failure "
                "can destroy both"
            )
            return


def has_backup(config: Config, directory: Path) -> bool:
    """Return whether the node's latest backup to a directory succeeded and still exists."""
    if (failure := read_scheduled_failure(config)) is not None and failure.directory == str(directory):
        return False
    return any(
        Path(each.destination).parent == directory and os.path.isdir(each.destination) and not each.failure
        for each in read_backups(config)
    )


@dataclass(frozen=True)
class Retention:
    """
    The rules of the backup unit, as ``callfs backup`` reads them.

    :param periods: the calendar rules, or ``None`` for the default ones and those of the previous backup.
    """

    newest: int
    periods: Periods | None

    @classmethod
    def of_unit(cls, environment: Mapping[str, str]) -> Retention:
        """Return the rules in the unit's variables."""
        options = " ".join(environment.get(name, "") for name in ("BACKUP_KEEP", "BACKUP_OPTIONS"))
        if not (counts := {name: int(count) for name, count in _RULE.findall(options)}):
            return cls(DEFAULT_KEEP, None)
        return cls(counts.pop("", DEFAULT_KEEP), Periods(**counts))

    def __str__(self) -> str:
        counts = {name: getattr(self.periods or DEFAULT_PERIODS, name) for name in ("daily", "weekly", "monthly")}
        return ", ".join([f"the {self.newest} newest", *(f"{n} {name}" for name, n in counts.items() if n)])

    def extended(self, periods: Periods) -> Retention:
        """Return rules that also keep what some calendar rules keep."""
        return Retention(self.newest, (self.periods or DEFAULT_PERIODS).extended(periods))

    def as_options(self) -> str:
        """Return the rules as options of ``callfs backup``."""
        counts = asdict(self.periods or DEFAULT_PERIODS)
        return " ".join([f"--keep {self.newest}", *(f"--keep-{name} {n}" for name, n in counts.items() if n)])

    def preview(self, config: Config, directory: Path, now: float, store_id: str | None = None) -> tuple[int, int]:
        """Return how many of the node's backups in a directory a new one would remove, and how many there are."""
        store_id = store_id or present_store(config)
        scope = CLUSTER if has_peers(config) else config.instance_discovery.instance_id
        if not (series := list(history(directory, scope, store_id).values())):
            return 0, 0
        own = acting_as(series, None)
        total, series = len(series), [each for each in series if may_expire(own, each)] or [own]
        new = replace(series[-1], at=int(now * 1_000_000), sequence=series[-1].sequence + 1)
        if self.periods is None:
            kept = select_kept([*series, new], max(self.newest, new.keep), DEFAULT_PERIODS.extended(new.periods))
        else:
            kept = select_kept([*series, new], self.newest, self.periods)
        return len(series) + 1 - len(kept), total
