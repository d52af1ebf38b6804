"""
Lists the changes that make the service run this program, and applies them.

Each file and link is replaced atomically, and a second run skips the steps that are done. A running service is
restarted. If that fails, it returns to the previous units and links. A stopped service is not started.
"""

from __future__ import annotations

import shutil
import subprocess  # nosec B404
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from callfs.cli.setup import systemd
from callfs.cli.setup.service import journal, program, system_files, unit_files
from callfs.cli.setup.service.journal import Entry, Journal
from callfs.cli.setup.service.program import CURRENT, PREVIOUS
from callfs.cli.setup.step import Step
from callfs.cli.setup.systemd import BACKUP, SERVICE, TIMER, StillRunning, systemctl
from callfs.offline.reporting import CommandFailed

COMMAND = Path("/usr/local/bin/callfs")

_PURGE_SCRIPT = Path("/var/lib/dpkg/info/callfs.postrm")
"""It remains after the package is removed. Up to 0.5.0, it deletes the configuration of any installation."""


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
        self._journal = Journal(self._program.name)
        self.steps: list[Step] = []
        if (reason := unit_files.foreign_units()) is not None:
            if is_required or self._program.tree is not None:
                raise CommandFailed(f"cannot install this program, because {reason}")
            return
        installed = unit_files.installed_name()
        if installed is not None and program.is_older(self._program.name, installed):
            raise CommandFailed(
                f"this is CallFS {self._program.name}, but the newer {installed} is installed; run {COMMAND} "
                "instead. For a downgrade, first remove the installation as the manual describes"
            )
        self._is_new = installed is None or self._journal.has_created(unit_files.DIRECTORY / SERVICE)
        switch = list(self._switch_steps())
        if switch or self._journal.is_unfinished:
            program.require_usable(self._program)
            if installed is not None and systemd.read_unit(SERVICE).is_running:
                switch.append(Step("Restart the service, and interrupt a running backup", self._restart))
            else:
                switch.append(Step("Enable the service" if self._is_new else "Reload the units", self._load))
        self.steps = [*self._takeover_steps(), *system_files.steps(), *switch]
        if switch:
            self.steps += self._cleanup_steps()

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
        units = {path: Entry(content) for path, content in unit_files.contents(self._program).items()}
        if units := {path: new for path, new in units.items() if journal.read(path) != new}:
            yield Step(f"Write {len(units)} units to {unit_files.DIRECTORY}", partial(self._write_units, units))
        present, link = journal.read(COMMAND), Entry(target=str(command))
        if command != COMMAND and present != link:
            if present.content is not None:
                raise CommandFailed(f"{COMMAND} is in the way of the link to this program; move it elsewhere")
            yield Step(f"Link {COMMAND} to {command}", partial(self._journal.replace, COMMAND, link))

    def _takeover_steps(self) -> Iterator[Step]:
        script = journal.read(_PURGE_SCRIPT).content
        if script is not None and b"Installed by 'callfs setup'" not in script:
            text = f"Delete {_PURGE_SCRIPT}, so that a purge of the removed package keeps the configuration"
            yield Step(text, _PURGE_SCRIPT.unlink)

    def _cleanup_steps(self) -> Iterator[Step]:
        if self._program.tree is not None:
            for tree in program.unused_trees({self._program.tree, self._replaced_tree or PREVIOUS.resolve()}):
                yield Step(f"Delete the unused version in {tree}", partial(program.delete_tree, tree))

    def _switch_tree(self, tree: Path, old: Path | None) -> None:
        if restorecon := shutil.which("restorecon"):  # SELinux lets systemd start only programs with their label
            _run([restorecon, "-R", str(tree)])
        if old is not None:
            self._journal.replace(PREVIOUS, Entry(target=old.name))
        self._journal.replace(CURRENT, Entry(target=tree.name))

    def _write_units(self, units: dict[Path, Entry]) -> None:
        if self._program.tree is None:  # the service cannot write Twisted's plugin cache
            _run([str(self._program.commands / "twistd"), "--help"])
        for path, entry in units.items():
            self._journal.replace(path, entry)

    def _load(self) -> None:
        systemctl("daemon-reload")
        systemctl("try-restart", "callfs-sync@*.service")
        if self._is_new:
            self._enable()
        self._journal.finish()

    def _enable(self) -> None:
        """Start the service at boot, and resume the jobs that the removal of an installation has stopped."""
        systemctl("enable", SERVICE)
        if systemd.read_unit(BACKUP).environment.get("BACKUP_DIRECTORY"):
            systemctl("enable", "--now", TIMER)
        for link in sorted(unit_files.DIRECTORY.glob("*.wants/callfs-sync@*.service")):
            systemctl("start", link.name)

    def _restart(self) -> None:
        started_at = time.time()
        systemctl("daemon-reload")
        systemctl("stop", BACKUP)  # the next backup reuses the content that this one has copied
        try:
            systemctl("restart", SERVICE)
        except StillRunning:
            self._journal.keep_changes()  # it may be migrating the store
            raise CommandFailed("the service is still starting; 'systemctl status callfs' says why") from None
        except CommandFailed:
            failure = CommandFailed(f"the service did not start with CallFS {self._program.name}")
            for line in systemd.recent_log(SERVICE, started_at):
                failure.add_note(f"  {line}")
            if self._journal.can_undo:
                failure.add_note(self._roll_back())
            raise failure from None
        self._load()

    def _roll_back(self) -> str:
        """Restore the previous units and links, and return a sentence on the result."""
        try:
            self._journal.undo()
            systemctl("daemon-reload")
            systemctl("restart", SERVICE)
        except (CommandFailed, OSError) as error:
            return f"The return to the previous installation failed too: {error}. See 'journalctl -u callfs'."
        self._journal.finish()
        return "The previous installation is running again."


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
