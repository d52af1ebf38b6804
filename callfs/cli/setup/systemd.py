"""Reads and controls the systemd units of CallFS."""

import os
import re
import subprocess  # nosec B404
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from callfs.config.files import SYSTEM_FILE
from callfs.errors import UpgradeWaiting
from callfs.offline.reporting import CommandFailed

SERVICE, BACKUP, TIMER = "callfs.service", "callfs-backup.service", "callfs-backup.timer"
DROP_IN = Path(f"/etc/systemd/system/{BACKUP}.d/setup.conf")
RESTORED_DROP_IN = DROP_IN.with_name("10-restored.conf")
"""Sorts before the file of ``systemctl edit``, which therefore overrides it."""
FAILURE_DROP_INS = {
    "DAEMON_CONFIG": Path("/etc/systemd/system/callfs-failed.service.d/setup.conf"),
    "BACKUP_CONFIG": Path("/etc/systemd/system/callfs-backup-failed.service.d/setup.conf"),
}
"""The drop-in files of the units that report failures, by the variable that names their configuration."""
REPLACE_UNITS = "delete the hand-made units of CallFS in /etc/systemd/system, and 'callfs setup' installs new ones"

_TIMEOUT_SECONDS = 120.0
_PROPERTIES = (
    "LoadState,ActiveState,UnitFileState,MainPID,User,WorkingDirectory,ExecStart,Environment,EnvironmentFiles,"
    "StatusText"
)
_WORD = re.compile(r'"((?:\\.|[^"\\])*)"|(\S+)')
_NO_SYSTEMD = (
    "systemd is not running, so there is no service to set up. Configure HTTPS in the configuration file, start "
    "the node with 'callfs server', and schedule 'callfs backup' with cron; the manual describes each step"
)


class StillRunning(CommandFailed):
    """A unit's job has not finished in time. It continues."""


@dataclass(frozen=True, kw_only=True)
class Unit:
    """
    The state of an installed unit.

    :param is_running: whether it is active or trying to start.
    :param pid: its main process, or 0.
    :param config_file: the configuration that its command line names.
    :param status: the text that its process last reported.
    """

    is_running: bool
    has_failed: bool = False
    is_enabled: bool
    pid: int
    user: str
    directory: Path
    config_file: Path
    environment: dict[str, str]
    status: str = ""

    @property
    def upgrade_wait(self) -> str | None:
        """The node's message, if it is running and waits for the upgrade of other nodes."""
        if self.is_running and self.status.startswith(UpgradeWaiting.STATUS_PREFIX):
            return self.status.removeprefix(UpgradeWaiting.STATUS_PREFIX)
        return None


def read_unit(name: str) -> Unit:
    """
    Return the state of a unit.

    :raises CommandFailed: systemd is not running, or the unit is not installed.
    """
    lines = _properties(name)
    found = dict(lines)
    if (state := found["LoadState"]) != "loaded":
        advice = REPLACE_UNITS if state == "not-found" else f"see 'systemctl status {name}'"
        raise CommandFailed(f"systemd cannot load {name} ({state}); {advice}")
    words = [bare or _unescape(quoted) for quoted, bare in _WORD.findall(found.get("Environment", ""))]
    if "[unprintable]" in found.get("Environment", "").split():  # systemd may show this for a value with spaces
        words = _environment_from_bus(name)
    environment = {key: value for key, _, value in (word.partition("=") for word in words)}
    for key, value in lines:
        if key == "EnvironmentFiles" and value:
            environment |= _read_environment_file(Path(value.rpartition(" (")[0]))
    option = re.search(r" (?:-c|--config)[ =](\S+)", found.get("ExecStart", ""))
    return Unit(
        is_running=found.get("ActiveState") in ("active", "activating", "reloading"),
        has_failed=found.get("ActiveState") == "failed",
        is_enabled=found.get("UnitFileState") == "enabled",
        pid=int(found.get("MainPID") or 0),
        user=found.get("User") or "root",
        directory=Path(found.get("WorkingDirectory", "").lstrip("!") or "/"),
        config_file=Path(option[1]) if option else SYSTEM_FILE,
        environment=environment,
        status=found.get("StatusText", ""),
    )


def is_installed(name: str) -> bool:
    """
    Return whether systemd knows a unit.

    :raises CommandFailed: systemd is not running.
    """
    return ("LoadState", "not-found") not in _properties(name)


def _properties(name: str) -> list[tuple[str, str]]:
    try:
        lines = systemctl("show", f"--property={_PROPERTIES}", name).splitlines()
    except CommandFailed, FileNotFoundError:
        lines = []
    properties = [line.partition("=")[::2] for line in lines]
    if "LoadState" not in dict(properties):  # in a chroot, systemctl succeeds without doing anything
        raise CommandFailed(_NO_SYSTEMD)
    return properties


def _environment_from_bus(name: str) -> list[str]:
    path = "/org/freedesktop/systemd1/unit/" + re.sub(r"[^a-z]", lambda match: f"_{ord(match[0]):02x}", name)
    command = ["busctl", "get-property", "org.freedesktop.systemd1", path, "org.freedesktop.systemd1.Service"]
    try:
        done = _run([*command, "Environment"], _TIMEOUT_SECONDS)
        done.check_returncode()
    except (OSError, subprocess.SubprocessError) as error:
        raise CommandFailed(f"cannot read the environment of {name}: {error}") from None
    # The strings have the escapes of C, with an octal one for each byte outside ASCII.
    strings = (quoted for quoted, _ in _WORD.findall(done.stdout) if quoted)
    return [os.fsdecode(each.encode().decode("unicode_escape").encode("latin-1")) for each in strings]


def _read_environment_file(path: Path) -> dict[str, str]:
    with suppress(FileNotFoundError):
        pattern = r"""^\s*(\w+)\s*=[ \t]*(["']?)(.*?)\2[ \t\r]*$"""
        return {key: value for key, _, value in re.findall(pattern, path.read_text(errors="replace"), re.MULTILINE)}
    return {}


def systemctl(*arguments: str, timeout_seconds: float = _TIMEOUT_SECONDS) -> str:
    """
    Run systemctl, and return its output.

    :raises CommandFailed: it failed.
    """
    command = " ".join(("systemctl", *arguments))
    try:
        done = _run(["systemctl", *arguments], timeout_seconds)
    except subprocess.TimeoutExpired:
        raise StillRunning(f"'{command}' has not finished after {timeout_seconds:.0f} seconds") from None
    if done.returncode:
        raise CommandFailed(f"'{command}' failed: {' '.join(done.stderr.split())}")
    return done.stdout


def recent_log(name: str, since: float) -> list[str]:
    """Return the last lines that a unit has logged since a Unix time, if the journal is available."""
    # Together with --since, the option --lines selects the first lines in systemd 252.
    command = ["journalctl", "--quiet", "--output=cat", f"--since=@{int(since)}", f"--unit={name}"]
    with suppress(OSError, subprocess.TimeoutExpired):
        return _run(command, _TIMEOUT_SECONDS).stdout.splitlines()[-10:]
    return []


def _run(command: list[str], timeout_seconds: float) -> subprocess.CompletedProcess[str]:
    # In its own session, a second Ctrl-C cannot interrupt the commands of a rollback.
    return subprocess.run(  # nosec B603
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="replace",
        timeout=timeout_seconds,
        start_new_session=True,
        check=False,
    )


def drop_in_text(variables: Mapping[str, str], directories: Iterable[Path], repository: Path | None) -> str:
    """
    Return the drop-in file of the backup unit.

    :param directories: the directories to which every backup writes.
    :param repository: the directory of a local restic repository. The local backup also runs without it.
    """
    paths = [_quote(str(each)) for each in directories]
    lines = [
        "# Written by 'callfs setup'. For changes of your own, run 'systemctl edit callfs-backup'.",
        "[Unit]",
        *(f"RequiresMountsFor={path}" for path in paths),
        *environment_text(variables).splitlines(),
        *(f"ReadWritePaths={path}" for path in paths),
    ]
    if repository is not None:
        lines.append("ReadWritePaths=" + _quote(f"-{repository}"))
    return "\n".join(lines) + "\n"


def data_drop_in_text(directories: Sequence[Path]) -> str:
    """Return the drop-in file that lets the service write to some directories, once their disks are mounted."""
    lines = [
        "# Written by 'callfs setup'. For changes of your own, run 'systemctl edit callfs'.",
        "[Unit]",
        *(f"RequiresMountsFor={_quote(str(each))}" for each in directories),
        "[Service]",
        # With the dash, the service still starts after its data has moved elsewhere.
        *("ReadWritePaths=" + _quote(f"-{each}") for each in directories),
    ]
    return "\n".join(lines) + "\n"


def environment_text(variables: Mapping[str, str]) -> str:
    """Return the section of a drop-in file that sets some variables."""
    assignments = (_quote(f"{name}={value}") for name, value in variables.items())
    return "[Service]\n" + "".join(f"Environment={each}\n" for each in assignments)


def _quote(text: str) -> str:
    """Quote a word of a unit file. It must have no control characters."""
    return '"' + re.sub(r'["\\]', r"\\\g<0>", text).replace("%", "%%") + '"'


def _unescape(text: str) -> str:
    return re.sub(r"\\(.)", r"\1", text)
