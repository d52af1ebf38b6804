"""
Lists the changes that make the service run this program, and applies them.

Each file and link is replaced atomically, and a second run skips the steps that are done. A running service is
restarted. If that fails, it returns to the previous units and links. A stopped service is not started.
The ``upgrade`` module also returns to the previous metadata, where that is possible.
"""

import shutil
import subprocess  # nosec B404
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import NoReturn

from callfs.cli.build_stamp import read_build
from callfs.cli.setup import systemd
from callfs.cli.setup.options import Options
from callfs.cli.setup.service import journal, program, sudo_path, system_files, unit_files
from callfs.cli.setup.service.journal import Entry, Journal
from callfs.cli.setup.service.program import COMMAND, CURRENT, PREVIOUS
from callfs.cli.setup.service.upgrade import RolledBack, Upgrade, find_store, rollback_failure, start_failure
from callfs.cli.setup.step import Step
from callfs.cli.setup.systemd import BACKUP, SERVICE, TIMER, StillRunning, systemctl
from callfs.config.files import SYSTEM_FILE
from callfs.offline.reporting import CommandFailed
from callfs.runtime.file_status import exists, matching


class ServicePlan:
    """
    The changes for the running program. Creating it changes nothing.

    It leaves units alone that the setup does not manage. With ``--install-only`` it refuses them, and so does a
    self-contained file, because the service would keep running another program.

    :ivar steps: the changes, in order.
    :raises CommandFailed: the service cannot run this program.
    """

    def __init__(self, options: Options) -> None:
        self._program = program.running()
        is_tree = self._program.tree is not None and unit_files.installed_commands() == self._program.commands
        self._journal = Journal(self._program.name, continues_upgrade=is_tree)
        self._upgrade: Upgrade | None = None
        self._replaces_program = False
        self._doubts: list[str] = []
        self.steps: list[Step] = []
        if (reason := unit_files.foreign_units()) is not None:
            if options.install_only or self._program.tree is not None:
                raise CommandFailed(f"cannot install this program, because {reason}")
            return
        was_upgrading = self._journal.store is not None
        if is_tree:
            self._upgrade = self._find_upgrade(options)
        if was_upgrading and self._upgrade is None:  # that upgrade can no longer be undone
            self._journal = Journal(self._program.name)
        if self._upgrade is not None and self._upgrade.is_rolling_back:
            failure = CommandFailed("an earlier upgrade has failed")
            self.steps = [
                Step("Finish the return to the previous version", partial(self._upgrade.roll_back, failure))
            ]
            return
        installed = unit_files.installed_name()
        if installed is not None and program.is_older(self._program.name, installed):
            raise CommandFailed(
                f"this is CallFS {self._program.name}, but the newer {installed} is installed; run {COMMAND} "
                "instead. To go back, remove the installation and restore a backup, as the manual describes"
            )
        if installed is not None and not program.is_older(installed, self._program.name):
            self._compare_builds(options.allow_older_build)
        self._is_new = installed is None or self._journal.has_created(unit_files.DIRECTORY / SERVICE)
        self._replaces_program = installed != self._program.name and exists(SYSTEM_FILE)
        switch = list(self._switch_steps())
        if switch or self._journal.is_unfinished:
            program.require_usable(self._program)
            if self._upgrade is not None:
                switch = list(self._upgrade_steps(self._upgrade, switch))
            elif installed is not None and systemd.read_unit(SERVICE).is_running:
                switch.append(Step("Restart the service, and interrupt a running backup", self._restart))
            else:
                switch.append(Step("Enable the service" if self._is_new else "Reload the units", self._load))
        elif was_upgrading:
            switch.append(Step("Finish the upgrade", self._load))
        self.steps = [*system_files.steps(), *switch, *sudo_path.steps()]
        self._doubts += sudo_path.warnings()
        if switch:
            self.steps += self._cleanup_steps()

    def warnings(self) -> Iterator[str]:
        """Yield the doubts, and the consequences that cannot be undone."""
        yield from self._doubts
        if self._upgrade is None and self._replaces_program:
            yield (
                "the setup cannot save the metadata of this installation, and the previous version may not open it "
                "afterward. To be able to return, first make a backup with that version"
            )
        elif self._upgrade is not None and self._replaced_tree is not None:
            yield "once the node is ready, the previous version may not open the store; make a backup first"
        if self._upgrade is not None and not self._upgrade.starts:
            yield "the service stays stopped; if its start fails, 'callfs setup' returns to the previous version"

    def apply(self) -> None:
        """
        Make the changes.

        :raises CommandFailed: a step failed. Its notes say what is in effect.
        """
        try:
            for step in self.steps:
                step.run()
        except RolledBack:
            raise
        except BaseException as error:
            if self._upgrade is not None:
                self._upgrade.abort(error)
            error.add_note("The installation is not complete. Run the same command again to finish it.")
            raise

    def _compare_builds(self, allows_older: bool) -> None:
        """Refuse to replace a newer build of this version by accident, because it may have security fixes."""
        commands = unit_files.installed_commands()
        if commands is None or (commands == self._program.commands and self._replaced_tree is None):
            return
        own, installed = read_build(), program.build_of(commands)
        if own is None or installed is None:
            self._doubts.append(
                f"the service runs another copy of this version, which may be a newer build (this one: "
                f"{own or 'not recorded'}; installed: {installed or 'not recorded'})"
            )
        elif own.source_time < installed.source_time:
            if not allows_older:
                raise CommandFailed(
                    f"this is build {own}, but the newer build {installed} of the same version is installed, and "
                    f"may have security fixes. To keep it, run {COMMAND} instead. To replace it, add "
                    "--allow-older-build"
                )
            self._doubts.append(f"build {own} replaces the newer build {installed}")

    def _find_upgrade(self, options: Options) -> Upgrade | None:
        """Return the upgrade that saves the metadata, if one is unfinished or can begin."""
        # A restore must not start the service on the store that it is about to replace.
        is_restore = options.restore is not None
        create = partial(
            Upgrade, self._program.name, self._journal, starts=not (options.install_only or is_restore)
        )
        if self._journal.store is not None:
            earlier = create(self._journal.store)
            if earlier.is_pending or earlier.is_rolling_back:
                return earlier
            if self._replaced_tree is None:
                return None if earlier.has_been_ready else earlier
        if self._replaced_tree is not None and not is_restore and (store := find_store()) is not None:
            return create(store)
        return None

    def _upgrade_steps(self, upgrade: Upgrade, switch: list[Step]) -> Iterator[Step]:
        if self._replaced_tree is not None:
            text = "Stop the service, and interrupt a running backup"
            if not upgrade.is_pending:
                upgrade.require_space()
                text += f"; save the metadata in {upgrade.directory}"
            yield Step(text, upgrade.prepare)
        yield from switch
        text = "Start the service; if it fails before it is ready, return to the previous version"
        yield Step(text if upgrade.starts else "Reload the units", upgrade.start)

    @property
    def _replaced_tree(self) -> Path | None:
        if self._program.tree is None or not exists(CURRENT) or CURRENT.resolve() == self._program.tree:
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

    def _cleanup_steps(self) -> Iterator[Step]:
        if self._program.tree is not None:
            kept = {self._program.tree, self._replaced_tree or PREVIOUS.resolve()}
            if self._upgrade is not None and self._upgrade.is_pending:
                kept.add((CURRENT.parent / (self._journal.original(CURRENT).target or "")).resolve())
            for tree in program.unused_trees(kept):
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
        for link in matching(unit_files.DIRECTORY, "*.wants/callfs-sync@*.service"):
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
            self._roll_back(start_failure(self._program.name, started_at))
        self._load()

    def _roll_back(self, failure: CommandFailed) -> NoReturn:
        """Restore the previous units and links, and raise the failure with the result."""
        if not self._journal.can_undo:
            raise failure from None
        try:
            self._journal.undo()
            systemctl("daemon-reload")
            systemctl("restart", SERVICE)
        except (CommandFailed, OSError) as error:
            failure.add_note(rollback_failure(error))
            failure.add_note(
                "If the previous version refuses the metadata, restore the backup from before the upgrade."
            )
            raise failure from None
        self._journal.finish()
        raise RolledBack.after(failure) from None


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
