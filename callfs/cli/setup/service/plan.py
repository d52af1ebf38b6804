"""
Lists the changes that make the service run this program, and applies them.

Each file and link is replaced atomically, and a second run skips the steps that are done. A running service is
restarted. If that fails, it returns to the previous units and links. A stopped service is not started.
"""

from __future__ import annotations

import os
import shutil
import subprocess  # nosec B404
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from callfs.cli.setup import systemd
from callfs.cli.setup.service import program, system_files, unit_files
from callfs.cli.setup.service.program import CURRENT, PREVIOUS
from callfs.cli.setup.step import Step
from callfs.cli.setup.systemd import BACKUP, SERVICE, StillRunning, systemctl
from callfs.offline.reporting import CommandFailed
from callfs.runtime.durable_files import replace_durably, sync_path

COMMAND = Path("/usr/local/bin/callfs")

_UNFINISHED = Path("/run/callfs-setup.installing")
"""Exists while systemd may run other units or another program than those on disk. A reboot removes it."""


class ServicePlan:
    """
    The changes for the running program. Creating it changes nothing.

    :param is_required: whether to refuse units that the setup does not manage, instead of leaving them alone. A
        self-contained file always refuses them, because the service would keep running another program.
    :ivar steps: the changes, in order.
    :raises CommandFailed: the service cannot run this program.
    """

    def __init__(self, is_required: bool) -> None:
        self._program = program.running()
        self._undo: list[Callable[[], object]] = []
        self._is_running = False
        self.steps: list[Step] = []
        if (reason := unit_files.foreign_units()) is not None:
            if is_required or self._program.tree is not None:
                raise CommandFailed(f"cannot install this program, because {reason}")
            return
        self._is_running = systemd.is_installed(SERVICE) and systemd.read_unit(SERVICE).is_running
        switch = list(self._switch_steps())
        if switch or _UNFINISHED.exists():
            program.require_usable(self._program)
            if self._is_running:
                switch.append(Step("Restart the service, and interrupt a running backup", self._restart))
            else:
                switch.append(Step("Make systemd read the units", self._load))
        self.steps = [*system_files.steps(), *switch, *(self._cleanup_steps() if switch else ())]

    def warnings(self) -> Iterator[str]:
        """Yield the consequences that cannot be undone."""
        if self._replaced_tree is not None:
            yield "an older version may not open the store afterward; make a backup first, as the manual says"

    def apply(self) -> None:
        """
        Make the changes.

        :raises CommandFailed: a step failed. Its notes say what is in effect.
        """
        try:
            for step in self.steps:
                step.run()
        except BaseException as error:
            error.add_note("The installation is not complete. Run the same command again to finish it.")
            raise

    @property
    def _replaced_tree(self) -> Path | None:
        if self._program.tree is None or not CURRENT.exists() or CURRENT.resolve() == self._program.tree:
            return None
        return CURRENT.resolve()

    def _switch_steps(self) -> Iterator[Step]:
        tree, command = self._program.tree, self._program.commands / "callfs"
        if tree is not None and CURRENT.resolve() != tree:
            old = self._replaced_tree
            text = f"Switch {CURRENT} from {old.name} to {tree.name}" if old else f"Link {CURRENT} to {tree.name}"
            yield Step(text, partial(self._switch_tree, tree, old))
        units = {path: new for path, new in unit_files.contents(self._program).items() if _content_of(path) != new}
        if units:
            yield Step(f"Write {len(units)} units to {unit_files.DIRECTORY}", partial(self._write_units, units))
        if command != COMMAND and _target_of(COMMAND) != command:
            if os.path.lexists(COMMAND) and not COMMAND.is_symlink():
                raise CommandFailed(f"{COMMAND} is in the way of the link to this program; move it elsewhere")
            yield Step(f"Link {COMMAND} to {command}", partial(self._link, COMMAND, command))

    def _cleanup_steps(self) -> Iterator[Step]:
        if self._program.tree is not None:
            for tree in program.unused_trees({self._program.tree, self._replaced_tree or PREVIOUS.resolve()}):
                yield Step(f"Delete the unused version in {tree}", partial(program.delete_tree, tree))

    def _switch_tree(self, tree: Path, old: Path | None) -> None:
        if restorecon := shutil.which("restorecon"):  # SELinux lets systemd start only programs with their label
            _run([restorecon, "-R", str(tree)])
        if old is not None:
            self._link(PREVIOUS, Path(old.name))
        self._link(CURRENT, Path(tree.name))

    def _link(self, link: Path, target: Path) -> None:
        _UNFINISHED.touch()
        old = _target_of(link)
        self._undo.append(link.unlink if old is None else partial(_replace_link, link, old))
        _replace_link(link, target)

    def _write_units(self, units: dict[Path, bytes]) -> None:
        if self._program.tree is None:  # the service cannot write Twisted's plugin cache
            _run([str(self._program.commands / "twistd"), "--help"])
        _UNFINISHED.touch()
        for path, content in units.items():
            old = _content_of(path)
            self._undo.append(path.unlink if old is None else partial(replace_durably, path, old, 0o644))
            replace_durably(path, content, 0o644)

    def _load(self) -> None:
        systemctl("daemon-reload")
        systemctl("try-restart", "callfs-sync@*.service")
        _UNFINISHED.unlink(missing_ok=True)

    def _restart(self) -> None:
        started_at = time.time()
        systemctl("daemon-reload")
        systemctl("stop", BACKUP)  # the next backup reuses the content that this one has copied
        try:
            systemctl("restart", SERVICE)
        except StillRunning:
            self._load()
            raise CommandFailed("the service is still starting; 'systemctl status callfs' says why") from None
        except CommandFailed:
            failure = CommandFailed(f"the service did not start with CallFS {self._program.name}")
            for line in systemd.recent_log(SERVICE, started_at):
                failure.add_note(f"  {line}")
            if self._undo:
                failure.add_note(self._roll_back())
            raise failure from None
        self._load()

    def _roll_back(self) -> str:
        """Restore the previous units and links, and return a sentence on the result."""
        try:
            for action in reversed(self._undo):
                action()
            systemctl("daemon-reload")
            systemctl("restart", SERVICE)
        except (CommandFailed, OSError) as error:
            return f"The return to the previous installation failed too: {error}. See 'journalctl -u callfs'."
        _UNFINISHED.unlink(missing_ok=True)
        return "The previous installation is running again."


def _content_of(path: Path) -> bytes | None:
    return path.read_bytes() if path.exists() else None


def _target_of(link: Path) -> Path | None:
    return link.readlink() if link.is_symlink() else None


def _replace_link(link: Path, target: Path) -> None:
    new = link.with_name(f".{link.name}.new")
    new.unlink(missing_ok=True)
    new.symlink_to(target)
    new.replace(link)
    sync_path(link.parent)


def _run(command: list[str]) -> None:
    done = subprocess.run(  # nosec B603
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="replace",
        umask=0o022,
        check=False,
    )
    if done.returncode:
        raise CommandFailed(f"'{' '.join(command)}' failed: {' '.join(done.stderr.split())}")
