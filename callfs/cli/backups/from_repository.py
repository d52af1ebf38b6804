"""``callfs restore --offsite``: downloads a snapshot, or the part of it that one path needs."""

import os
import pwd
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from callfs.cli.interrupt import cleanup_on_signal, exit_on_signals
from callfs.cli.json_report import record, record_error
from callfs.cli.keys import command_keys
from callfs.cli.options import config_path, load_configuration
from callfs.cli.running_daemon import running_pid
from callfs.cli.setup.backups import adopt, present_store, private_directory, receiving
from callfs.cli.store_job import RECORDED_WARNINGS, TERMINAL, format_error, status_for
from callfs.config.schema import Config
from callfs.encryption.keys import Keyring
from callfs.errors import CallFSError, StartupError
from callfs.offline.backup.verify import verify_backups
from callfs.offline.catalog import open_backup
from callfs.offline.generation import NoBackup, name_for, read_manifest
from callfs.offline.keys import confirm_backup
from callfs.offline.lines import is_ancestor
from callfs.offline.offsite.download import Download, fetch, noting_damage, workspace
from callfs.offline.offsite.repository import Repository, has_backend, with_files_beside
from callfs.offline.offsite.restic import Restic
from callfs.offline.offsite.snapshots import Snapshot, manifests_of, select_snapshot, series_of
from callfs.offline.offsite.transfer import has_unreadable_snapshots, list_for_restore
from callfs.offline.reporting import CommandFailed
from callfs.offline.source import note_source
from callfs.runtime.clock import system_clock
from callfs.runtime.disk_check import require_disk
from callfs.runtime.file_status import exists

_PARTIAL = ".offsite-partial"
_NOT_FOUND_STATUS = 3


class _PathNotFound(CommandFailed):
    """No snapshot that was searched has the path."""


@dataclass(frozen=True)
class RemoteBackup:
    """
    The snapshot that the options name. Its methods block, and exit if they fail.

    :param file: the file with restic's variables.
    :param wanted: the start of the snapshot's ID, or ``None`` for the newest.
    :param directory: receives the download.
    """

    file: Path
    wanted: str | None
    directory: Path

    def fetch_all(self, config: Config, allows_damage: bool) -> Path:
        """Download and verify the whole backup, and return it."""
        with self._open() as (restic, directory):
            if (pid := running_pid(config)) is not None:
                raise CommandFailed(f"the daemon is running (pid {pid}); stop it first. Nothing was downloaded")
            snapshots = list_for_restore(restic, self.wanted, TERMINAL)
            snapshot, keys = self._select(snapshots, config), command_keys(config)
            generation = directory / name_for(snapshot.about.at)
            if not exists(generation):
                TERMINAL.say(f"Downloading the snapshot {snapshot} to {directory}...")
                with receiving(directory, generation.name) as place:
                    fetch(restic, snapshot, place, keys, TERMINAL)
            about = read_manifest(generation)
            if (about.store_id, about.at) != (snapshot.about.store_id, snapshot.about.at):
                raise CommandFailed(f"{generation} is another backup; move it away, or name another directory")
            note_source(generation, manifests_of(snapshot.about, snapshots))
            if os.geteuid() == 0 and (owner := directory.stat().st_uid):
                with suppress(KeyError):
                    adopt(directory, [generation.name], pwd.getpwuid(owner))
            if not (allows_damage or verify_backups(generation, system_clock(), TERMINAL, keys=keys)):
                raise CommandFailed(
                    "the files above are damaged in the backup, so nothing was restored. Name an older one with "
                    "--snapshot, or restore everything else with --allow-damage. To download it again, remove "
                    f"{generation}"
                )
            return generation

    @contextmanager
    def fetching_path(self, path: str, searches: bool, is_for_node: bool) -> Iterator[Path]:
        """Provide a backup with only the content of one path. After a failure, it stays for a retry."""
        config = None
        if is_for_node or config_path() is not None:
            config = load_configuration(config_path(), warn=False).config
        with self._open() as (restic, directory):
            snapshots, store_id = list_for_restore(restic, self.wanted, TERMINAL), config and present_store(config)
            if self.wanted is None:
                snapshots = [each for each in snapshots if each.about.store_id == store_id] or snapshots
            candidates = [chosen := self._select(snapshots, config)]
            if is_for_node and self.wanted is None and store_id not in (None, chosen.about.store_id):
                raise CommandFailed(
                    f"the snapshot {chosen} is of another store than this node's; name it with --snapshot"
                )
            if searches:
                series = [
                    each for each in series_of(chosen.about, snapshots) if is_ancestor(each.about, chosen.about)
                ]
                candidates += [each for each in reversed(series) if each.about.sequence < chosen.about.sequence]
            with (
                private_directory(directory, f"{_PARTIAL}-{os.geteuid()}") as private,
                workspace(restic, private, TERMINAL) as (place, _),
            ):
                download = _first_with(path, candidates, restic, place, command_keys(config))
                download.fetch_content(path)
                yield download.generation.resolve()

    def _select(self, snapshots: list[Snapshot], config: Config | None) -> Snapshot:
        node = None if config is None else config.instance_discovery.instance_id
        snapshot = select_snapshot(snapshots, self.wanted, node, RECORDED_WARNINGS)
        record(snapshot=snapshot.id[:8])
        return snapshot

    @contextmanager
    def _open(self) -> Iterator[tuple[Restic, Path]]:
        exit_on_signals("restore")
        try:
            if has_backend(str(self.file)) and not os.path.exists(self.file):
                raise CommandFailed(
                    "--offsite needs a file with restic's variables, such as offsite.env, not an address"
                )
            repository = Repository(with_files_beside(Repository.read(self.file).variables, self.file))
            directory = self.directory.resolve()
            require_disk(directory)
            directory.mkdir(mode=0o700, exist_ok=True)
            with tempfile.TemporaryDirectory(prefix="callfs-restic-") as cache:
                restic = Restic(repository, cache=Path(cache))
                with cleanup_on_signal(restic.interrupt), noting_damage(restic, directory, TERMINAL):
                    yield restic, directory
        except (CallFSError, StartupError, CommandFailed, NoBackup, OSError) as error:
            TERMINAL.warn(f"callfs restore: {format_error(error)}")
            record_error(format_error(error))
            sys.exit(_NOT_FOUND_STATUS if isinstance(error, _PathNotFound) else status_for(error))


def _first_with(path: str, snapshots: list[Snapshot], restic: Restic, place: Path, keys: Keyring) -> Download:
    """Download the metadata of one snapshot after another, until one has a path."""
    has_skipped = False
    for snapshot in snapshots:
        download = Download(restic, snapshot, place, keys, TERMINAL)
        try:
            download.fetch_metadata()
        except NoBackup as error:
            if len(snapshots) == 1:
                raise
            TERMINAL.warn(f"Warning: {snapshot} was not searched: {error}.")
            has_skipped = True
            continue
        with open_backup(download.generation, confirm_backup(keys, download.generation), path) as catalog:
            if catalog.chain[-1].inode.path == path:
                if has_skipped or (snapshot is not snapshots[0] and has_unreadable_snapshots(restic)):
                    raise CommandFailed(
                        f"nothing was restored, because a snapshot that was not searched may have a newer {path}. "
                        f"To restore the older one, add --snapshot {snapshot.id[:8]}"
                    )
                record(snapshot=snapshot.id[:8])
                TERMINAL.say(f"Downloading {path} from the snapshot {snapshot}...")
                return download
    problem = f"{path} is not in the snapshot {snapshots[0]}"
    if len(snapshots) > 1:
        raise _PathNotFound(f"{problem}, nor in any older one that could be read")
    raise _PathNotFound(f"{problem}; --search also tries any older ones")
