"""The backup to restore, in a directory or in a restic repository, and the keys that open it."""

import os
import shlex
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from callfs.cli.encryption.activation import recorded_fingerprints
from callfs.cli.files.failures import UsageFailure
from callfs.cli.setup import checks, offsite, recovery_file
from callfs.cli.setup.backups import present_store
from callfs.cli.setup.checks import WrongAnswer
from callfs.cli.setup.installation import Installation
from callfs.cli.setup.options import Options
from callfs.cli.setup.prompts import Prompter
from callfs.encryption.key_file import load_keyring
from callfs.encryption.keys import Key, Keyring
from callfs.errors import KeysUnusable
from callfs.offline.backup.verify import check_origin, verify_backups
from callfs.offline.catalog import Inventory
from callfs.offline.choice import select_backup
from callfs.offline.generation import (
    About,
    NoBackup,
    generations,
    history,
    name_for,
    read_manifest,
)
from callfs.offline.keys import confirm_backup
from callfs.offline.lines import is_diverged, is_same_line
from callfs.offline.offsite.repository import Repository
from callfs.offline.offsite.snapshots import Snapshot
from callfs.offline.reporting import CommandFailed, Reporter
from callfs.offline.saved_secrets import SavedSecrets, read_secrets, secrets_of
from callfs.offline.saved_settings import SavedSettings, has_settings, read_recovery_key, read_settings
from callfs.offline.source import note_source
from callfs.runtime.file_status import exists, is_directory, is_file


class ScheduledBackup(NamedTuple):
    """A backup that the old server's timer made. Unlike a manual one, it shows the timer's options."""

    about: About
    settings: SavedSettings


class Source:
    """
    A backup whose keys are confirmed. Creating it asks for them if necessary, and changes nothing.

    :param scratch: an empty directory that outlives this object.
    :ivar generation: the backup. Until :meth:`download`, a snapshot has only its small files there.
    :ivar remote: the repository and the snapshot, if the backup is off-site.
    :ivar recovery_file: the recovery file that was read, if any.
    :ivar settings: the old server's settings, if they are available.
    :ivar scheduled: this backup if the timer made it, or else the newest such neighbor with readable settings.
    :ivar secrets: the secrets of ``backup --include-secrets``, or only their fingerprints.
    :ivar is_configured: whether this machine's configuration already has the backup's secrets.
    """

    def __init__(
        self, options: Options, installation: Installation, prompter: Prompter, scratch: Path, report: Reporter
    ) -> None:
        self._options, self._installation, self._prompter, self._report = options, installation, prompter, report
        self.remote: tuple[Repository, Snapshot] | None = None
        self.recovery_file: Path | None = None
        self.generation = self._find(options.restore or "", scratch)
        self.about = read_manifest(self.generation)
        self.fingerprints = self.about.fingerprints
        if (
            present_store(installation.config) == self.about.store_id
        ):  # a disk that has survived may have newer keys
            self.fingerprints = self.fingerprints | recorded_fingerprints(installation.config)
        self.keyring = self._ask_keys()
        self.keys = confirm_backup(self.keyring, self.generation)
        self.secrets = read_secrets(self.generation, self.keys) or SavedSecrets()
        present = secrets_of(installation.config, False).link_fingerprints
        self.is_configured = not set(present).isdisjoint(self.secrets.link_fingerprints)
        self.recovery_key = read_recovery_key(installation.config_file)
        self.settings = None if options.no_secrets else self._ask_settings()
        self.scheduled = self._find_scheduled(self._series()) if self.settings else None
        self._inherit_keep_all(scratch)

    def __str__(self) -> str:
        if self.remote is None:
            return str(self.generation)
        return f"the snapshot {self.remote[1]} in {self.remote[0]}"

    @cached_property
    def backups(self) -> dict[str, About]:
        """The server's backups in the same directory or repository, by description, oldest first."""
        if self.remote is not None:
            return {f"the snapshot {each}": each.about for each in offsite.snapshots_like(*self.remote)}
        return {str(generation): about for generation, about in self._neighbors().items()}

    def _neighbors(self) -> dict[Path, About]:
        """Return the server's backups in the same directory, without those of other copies that have diverged."""
        found = history(self.generation.parent, self.about.instance_id, self.about.store_id)
        return {
            path: each for path, each in found.items() if not is_diverged(each) or is_same_line(each, self.about)
        }

    @property
    def shows_rules(self) -> bool:
        """Whether the retention rules of the off-site snapshots are known, and have not changed since."""
        if self.remote is not None:
            return True
        if self.scheduled is None or not self.scheduled.settings.offsite:
            return False
        newest = self._find_scheduled(self._series()[1:]) or self.scheduled
        return newest.settings.offsite == self.offsite_files

    @property
    def offsite_files(self) -> dict[str, bytes]:
        """The saved files that describe the off-site repository, by name."""
        if self.settings and self.settings.offsite:
            return self.settings.offsite
        return self.scheduled.settings.offsite if self.scheduled else {}

    @property
    def s3_option(self) -> str | None:
        """The timer's option for the content in S3. If that is unknown, any backup with such content counts."""
        if self.scheduled is None:
            known = [self.about, *self.backups.values()]
        elif self.scheduled.about.excludes_s3:
            return "--exclude-s3"
        else:
            known = [self.scheduled.about]
        return "--include-s3" if any(each.includes_s3 for each in known) else None

    @property
    def lacks_public_listener(self) -> bool:
        """Whether a cluster's node made the backup, and another machine answered at the public URL."""
        if (saved := self.settings) is None or not (own := saved.listed("raft.tls_cert_file")):
            return False
        url = saved.listed("server.external_url")
        return saved.listed("server.cert_file") == own and url != saved.listed("instance_discovery.advertise_url")

    def s3_warnings(self) -> Iterator[str]:
        """Yield what this backup may lack, and the last one that has it."""
        if self.about.includes_s3:
            return
        if self._options.bucket_lost:
            yield "this backup omits the bucket, so any files that were only in the bucket are lost"
        if whole := [name for name, about in self.backups.items() if about.includes_s3]:
            yield f"the last backup that includes the bucket is not this one, but {whole[-1]}"

    def age_warnings(self) -> Iterator[str]:
        """Yield what is lost because this backup is not the newest."""
        own = self.about if self.remote is None else self.remote[1].about
        candidates = [each for each in self.backups.items() if not is_diverged(own) or is_same_line(each[1], own)]
        if not candidates:
            return
        name, newest = candidates[-1]
        is_listed = any(each.at == self.about.at for each in self.backups.values())
        if newest.at == self.about.at or (not is_listed and newest.at < self.about.at):
            return
        yield f"this is not the newest backup, so later changes are not restored; the newest is {name}"
        # The tags of a snapshot do not tell whether it is encrypted.
        if not self.about.key and (newest.key or self.remote is not None):
            yield (
                "this backup is not encrypted, so encryption is off after the restore, even if it was enabled "
                "later; to turn it on, run 'callfs setup --encrypt' afterwards"
            )

    def _find(self, text: str, scratch: Path) -> Path:
        options, installation = self._options, self._installation
        if offsite.is_repository(text):
            # Root runs restic here, so the saved variables do not count: they may come from a backup.
            repository = offsite.ask_repository(text, options.offsite_credentials, is_restore=True)
            self.remote = repository, offsite.find_snapshot(repository, options.snapshot, self._report)
            offsite.download_description(*self.remote, scratch)
            return scratch
        directory = Path(os.path.realpath(os.path.expanduser(text)))
        checks.check_mounted(directory)
        if not text or not is_directory(directory):
            raise UsageFailure(f"{text!r} is neither a directory nor the address of a restic repository")
        if not generations(directory) and (below := _places_below(directory)):
            choices = " or ".join(shlex.join(["--restore", str(each)]) for each in below)
            raise NoBackup(f"there is no completed backup directly in {directory}; specify {choices}")
        if options.snapshot is not None or options.offsite_credentials is not None:
            raise UsageFailure(f"{text} is not a restic repository; omit --snapshot and --offsite-credentials")
        node = installation.config.instance_discovery.instance_id
        return select_backup(directory, node, time.time_ns() // 1000, None, self._report, "--restore")

    def _inherit_keep_all(self, scratch: Path) -> None:
        """Keep all snapshots if the old server or this one did. The owner's credentials may not say so."""
        if self.remote is None:
            return
        repository, snapshot = self.remote
        config_file = self._installation.config_file
        copy = offsite.repository_file(scratch / config_file.name)
        copy.write_bytes(self.offsite_files.get(copy.name, b""))
        saved = offsite.present_repository(scratch / config_file.name)
        # An older snapshot cannot show that the old server was told to keep them all later.
        is_older = bool(self._options.snapshot) and any(each.at > self.about.at for each in self.backups.values())
        if is_older or (saved is not None and saved.keeps_all):  # the address can differ on a new machine
            repository = offsite.keeping_all(repository)
        self.remote = offsite.inherit_keep_all(repository, offsite.present_repository(config_file)), snapshot

    def _ask_keys(self) -> Keyring:
        def check(text: str) -> Keyring:
            try:
                keyring = load_keyring(Path(text).expanduser())
                keyring.check(self.about.fingerprints, "the backup")
                keyring.check(self.fingerprints, "the data directory")
            except KeysUnusable as error:
                _refuse_recovery_file(text)
                raise WrongAnswer(str(error)) from None
            return keyring

        given = self._options.saved_copy
        if not self.fingerprints:
            if given is not None:
                _refuse_recovery_file(given)
                raise UsageFailure(f"{self} is not encrypted; omit --saved-copy, and encrypt after the restore")
            return Keyring()
        if given is None:
            with suppress(WrongAnswer):
                return check(str(self._installation.key_file))
        option = "--saved-copy FILE, because the backup is encrypted"
        return self._prompter.ask("Saved copy of the encryption key", option, given, None, check)

    def _ask_settings(self) -> SavedSettings | None:
        given = self._options.recovery_file
        if given is None:
            settings = self._read_settings()
            if settings is not None or self.is_configured or self.secrets.single_use_link_secret:
                return settings
            if not (self._prompter.has_terminal and any(map(has_settings, self._series()))):
                raise UsageFailure(
                    f"the secrets of {self} are not available. Specify --recovery-file FILE, or copy the section "
                    f"auth from the old configuration to {self._installation.config_file}. Otherwise, --no-secrets "
                    "restores everything except links, S3 keys, second factors and the settings"
                )
        question = "Recovery file (if it is lost, start again with --no-secrets)"
        return self._prompter.ask(question, "--recovery-file FILE", given, None, self._use_recovery_file)

    def _use_recovery_file(self, text: str) -> SavedSettings:
        file = recovery_file.read(Path(text))
        if file.store_id not in (None, self.about.store_id) and not read_settings(self.generation, [file.key]):
            raise WrongAnswer(f"{text} is the recovery file of another server than that of {self}")
        self.recovery_key = file.key
        self.recovery_file = Path(text).expanduser().resolve()
        if (settings := self._read_settings()) is not None:
            return settings
        self._report.warn(f"Warning: the settings come from {text}, so changes since it was written are lost.")
        return file.settings

    def _series(self) -> list[Path]:
        """Return the backup, and then its neighbors, newest first. A manual backup has no settings of its own."""
        if self.remote is not None:
            return [self.generation]
        return [self.generation, *reversed(self._neighbors())]

    def _settings_keys(self) -> list[Key]:
        keys = list(self.keyring.loaded.values())
        if self.recovery_key is not None:
            keys.append(self.recovery_key)
        return keys

    def _find_scheduled(self, series: list[Path]) -> ScheduledBackup | None:
        for generation in series:
            with suppress(NoBackup):  # a damaged neighbor must not prevent the restore
                settings = read_settings(generation, self._settings_keys())
                if settings is not None and settings.keep:  # only the timer saves this number
                    return ScheduledBackup(read_manifest(generation), settings)
        return None

    def _read_settings(self) -> SavedSettings | None:
        for generation in self._series():
            try:
                settings = read_settings(generation, self._settings_keys())
            except NoBackup as error:
                if self._options.allow_damage:
                    continue
                error.add_note("With --allow-damage, they come from another backup or from the recovery file.")
                raise
            if settings is not None:
                if generation != self.generation:
                    self._report.warn(f"Warning: the settings come from another backup, {generation}.")
                return settings
        return None

    def download(self, directory: Path) -> None:
        """Download the snapshot, unless a directory already has that backup intact, and verify it."""
        assert self.remote is not None
        self.generation = directory / name_for(self.about.at)
        if not exists(self.generation) or read_manifest(self.generation) != self.about:
            offsite.download(*self.remote, directory, self.keyring, self._report)
            self.verify()
        else:
            try:
                self.verify()
            except (CommandFailed, NoBackup) as error:
                error.add_note(f"{self.generation} already existed. To download it again, move it away.")
                raise
        note_source(self.generation, list(self.backups.values()))

    def verify(self) -> None:
        """
        Read the whole backup.

        :raises CommandFailed: some content is damaged, and the options do not allow that.
        :raises NoBackup: the metadata is damaged.
        """
        self._report.say(f"Verifying {self.generation}...")
        now, is_read_only = time.time_ns() // 1000, self._options.trial or self._options.dry_run
        if verify_backups(self.generation, now, self._report, keys=self.keyring, is_read_only=is_read_only):
            return
        older = "by its directory"
        if self.remote is not None:
            older = "with --snapshot"
            if earlier := offsite.earlier_snapshot(*self.remote):
                older += f", such as {earlier}"
        inventory = Inventory(self.generation, self.about.instance_id, self.keys)
        try:
            deque(inventory.blob_files(), 0)
            check_origin(self.generation, self.about, inventory)
        except NoBackup:
            raise NoBackup(f"the backup is damaged, so nothing was restored. Name an older one {older}") from None
        if not self._options.allow_damage:
            raise CommandFailed(
                f"the files above are damaged in the backup, so nothing was restored. Name an older one {older}, "
                "or restore everything else with --allow-damage"
            )


def _places_below(directory: Path) -> list[Path]:
    """Return the subdirectories that have backups or are restic repositories."""
    places = []
    for each in sorted(directory.iterdir()):
        with suppress(OSError):
            if generations(each) or offsite.is_repository(str(each)):
                places.append(each)
    return places


def _refuse_recovery_file(text: str) -> None:
    if is_file(Path(text).expanduser()) and recovery_file.is_valid(Path(text)):
        raise WrongAnswer(f"{text} is a recovery file, not an encryption key; specify it with --recovery-file")
