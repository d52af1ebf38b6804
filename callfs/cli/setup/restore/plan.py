"""
Lists and runs the steps that put a backup in place.

The keys, the settings and all content are verified before the service is stopped. Nothing is rolled back later,
because the replaced store was unused. Instead, the same command finishes an interrupted restore.
"""

import os
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

from callfs.cli.setup import checks, encryption, offsite, systemd
from callfs.cli.setup.backups import Retention, adopt, disk_warnings, hand_over
from callfs.cli.setup.installation import Installation
from callfs.cli.setup.notifications import HEARTBEAT, URLS
from callfs.cli.setup.options import Options
from callfs.cli.setup.plan import write_drop_in
from callfs.cli.setup.prompts import NONE, Prompter
from callfs.cli.setup.questions import Interview
from callfs.cli.setup.restore.configuration import RestoredConfiguration
from callfs.cli.setup.restore.handover import handover_steps
from callfs.cli.setup.restore.source import Source
from callfs.cli.setup.restore.target import Target
from callfs.cli.setup.restore.trial import OldBackups
from callfs.cli.setup.settings import Answers
from callfs.cli.setup.step import Step
from callfs.config.schema import TRIAL
from callfs.offline.generation import CLUSTER, generations, history
from callfs.offline.offsite.repository import Repository
from callfs.offline.reporting import CommandFailed, Reporter
from callfs.offline.saved_secrets import add_secrets
from callfs.runtime.file_owner import preserve_ownership
from callfs.runtime.file_status import exists


class RestorePlan:
    """
    The steps before the service can start. Creating it asks the questions, and changes nothing.

    :param scratch: an empty, private directory that outlives this object.
    :ivar answers: the answers for the ordinary plan that follows.
    :ivar config: the restored configuration, before those answers are applied.
    :ivar is_complete: whether the restore has found no problems.
    """

    def __init__(
        self, options: Options, installation: Installation, prompter: Prompter, scratch: Path, report: Reporter
    ) -> None:
        self._options, self._installation, self._report = options, installation, report
        self._check_trial()
        self._source = source = Source(options, installation, prompter, scratch, report)
        named = os.path.realpath(options.restore or "")
        if source.remote is not None:
            named = f"{source.remote[0]} {options.snapshot or ''}".strip()
        is_chosen = options.snapshot is not None or named == str(source.generation)
        self._target = Target(installation, source.about, named, source.is_configured, is_chosen)
        if options.trial:
            self._target.refuse_own_data()
        if self._target.lacks_database:
            self._target.refuse_other_database(source.settings)
        if options.bucket_lost:
            self._target.give_up_bucket()
        # The URLs are never written, so that not even a failed or interrupted restore uses them.
        omitted = (URLS, HEARTBEAT) if options.no_notifications else ()
        self._configuration = RestoredConfiguration(
            installation, source, scratch, omitted, options.bucket_lost, options.trial
        )
        self._download = self._target.root.resolve() / ".download"
        self.config = self._configuration.config
        self._old_backups = self._find_old_backups()
        self.answers = self._ask(prompter)
        self._retention = self._choose_retention()
        self.is_complete = True
        if source.remote is None and not self._target.is_restored:
            source.verify()
        self._preparation = list(self._preparation_steps())
        self._changes = [*self._store_steps(), *self._backup_steps()]

    def _check_trial(self) -> None:
        installation = self._installation
        if self._options.trial:
            installation.load_with({TRIAL: True})  # refuses a database server before anything connects to it
        elif installation.config.server.trial and exists(installation.restore_record):
            raise CommandFailed(
                "the unfinished restore is a trial; add --trial, and afterwards run 'callfs setup --promote' if it "
                "is to become the real server"
            )

    @property
    def _repository(self) -> Repository | None:
        return self._configuration.repository if self._source.remote is None else self._source.remote[0]

    def _find_old_backups(self) -> OldBackups:
        options, source, directory = self._options, self._source, None
        if source.settings is not None:
            directory = source.settings.backup_directory
        if source.remote is None and source.generation in generations(source.generation.parent):
            directory = str(source.generation.parent)
        has_key = bool(source.recovery_key or source.fingerprints)
        had_secrets = source.settings is not None or bool(source.secrets.single_use_link_secret)
        return OldBackups(
            directory=NONE if options.no_backup else directory,
            is_offsite=self._repository is not None and not options.no_offsite,
            saves_settings=has_key and had_secrets and not options.no_secrets,
        )

    def _ask(self, prompter: Prompter) -> Answers:
        options, source, old = self._options, self._source, self._old_backups
        if options.trial:
            options = replace(options, no_backup=True)
        answers = Interview(options, self._installation, prompter).restore_answers(
            self.config, old.directory, source.about.store_id, source.lacks_public_listener
        )
        if old.is_offsite and answers.backup_directory is not None:
            answers = replace(answers, repository=self._repository)
        return replace(answers, saves_settings=old.saves_settings)

    @property
    def steps(self) -> list[Step]:
        """All steps, in order."""
        return [*self._preparation, *self._changes]

    def outlook(self) -> Iterator[str]:
        """Yield what the ordinary plan does afterwards."""
        yield f"Start the service at {self.answers.host or self.config.external_url}"
        if self._options.trial:
            yield "Run as a trial: make no backups, and send no notifications, heartbeats or webhooks"
            return
        if self.answers.backup_directory is not None:
            yield f"Back up to {self.answers.backup_directory} now and every night (keep {self._retention})"
            directory, store_id = self.answers.backup_directory, self._source.about.store_id
            removed, total = self._retention.preview(self.config, directory, time.time(), store_id)
            if removed:
                yield f"Remove {removed} of the {total} backups in {directory} after that backup"
        if (repository := self.answers.repository) is not None:
            action = "keep" if repository.keeps_all else "expire"
            yield f"Send each backup to {repository}, and {action} the old server's snapshots there"
            yield "Take over that repository with the next nightly backup (for a test, add --trial)"
        restored = dict(self.config.items())
        for key, name in ((URLS, "notifications"), (HEARTBEAT, "heartbeats")):
            if restored[key] and key not in self.answers.services:
                yield f"Resume the old server's {name} (for a test, add --trial)"

    def warnings(self) -> Iterator[str]:
        """Yield the doubts that do not prevent the restore."""
        if not self._target.is_restored:
            yield from self._source.age_warnings()
            yield from self._source.s3_warnings()
        if self._target.lacks_database:
            yield (
                f"{self._target.root} has this server's content but its database is missing, so changes since the "
                "backup are not restored. Newer content on the disk is kept; to get it back afterwards, stop the "
                "service, and run 'callfs fsck --adopt-unclaimed'"
            )
        if self._source.about.instance_id == CLUSTER:
            yield "the cluster is restored onto this machine; to add nodes, run 'callfs cluster init --convert'"
        yield from self._configuration.warnings()
        if not (self._source.remote or self._source.scheduled or self._configuration.repository):
            yield (
                "no nightly backup with settings was found, so any off-site backups do not resume; afterwards, "
                f"check BACKUP_KEEP and BACKUP_OPTIONS in {systemd.BACKUP}, and then run 'callfs setup --offsite'"
            )
        if self.answers.backup_directory is not None:
            yield from disk_warnings(self.config, self.answers.backup_directory, self._source.recovery_file)
        if self._source.is_configured:
            return
        if self._options.no_secrets:
            yield "the old links and S3 keys will not work, and second factors will accept only recovery codes"
        if self._source.settings is None:
            yield "the old settings are not restored, including the API keys in the old configuration"

    def apply(self) -> None:
        """Run the steps. The service is stopped afterwards."""
        for step in self._preparation:
            step.run()
        try:
            for step in self._changes:
                step.run()
        except BaseException as error:
            error.add_note("The restore is unfinished, and the service is stopped. Run the same command again.")
            raise

    def _preparation_steps(self) -> Iterator[Step]:
        account, backups = self._installation.account, self.answers.backup_directory
        directories = [] if self._target.is_restored else self._installation.data_directories
        if self._target.lacks_database:  # the existing ones are adopted once the service has stopped
            directories = [each for each in directories if not exists(each)]
        if backups is not None:
            directories.append(backups)
        for directory in directories:
            if not checks.may_access(account, "-w", directory) and not generations(directory):
                yield Step(f"Give {directory} to the user {account.pw_name}", partial(self._hand_over, directory))
        if self._source.remote is not None and not self._target.is_restored:
            place = backups or self._download
            yield Step(f"Download {self._source} to {place}, and verify it", partial(self._fetch, place))

    def _hand_over(self, directory: Path) -> None:
        with ExitStack() as descriptors:
            hand_over(directory.resolve(), self._installation.account, [], descriptors)

    def _fetch(self, directory: Path) -> None:
        directory.mkdir(mode=0o700, exist_ok=True)
        self._source.download(directory)
        # On the same disk, the restore can then link the content instead of copying it.
        adopt(directory, [self._source.generation.name], self._installation.account)

    def _store_steps(self) -> Iterator[Step]:
        yield Step("Stop the service", self._stop)
        if self._target.has_unused_store:
            place = self.config.metadata_path if self._target.lacks_database else self._target.root
            yield Step(f"Set aside the store in {place}, which has no files", self._target.set_aside)
        if files := self._configuration.files:
            text = "\n    ".join(["Write these files, and keep any present ones as NAME.old-N:", *map(str, files)])
            yield Step(text, self._configuration.write)
        if self._target.is_restored:
            yield Step(
                f"Keep and check this server's store, which is already in {self._target.root}", self._restore
            )
        else:
            yield Step(f"Restore {self._source}", self._restore)

    def _stop(self) -> None:
        systemd.systemctl("disable", "--now", systemd.TIMER)  # it could back up a store that is half restored
        for unit in (systemd.BACKUP, systemd.SERVICE):
            systemd.systemctl("stop", unit)
        if self._target.is_restored or self._target.lacks_database:
            self._target.begin()
            for directory in self._installation.data_directories:
                if not checks.may_access(self._installation.account, "-w", directory):
                    adopt(directory.resolve(), os.listdir(directory), self._installation.account)

    def _restore(self) -> None:
        installation, source = self._installation, self._source
        if source.fingerprints and not checks.may_access(installation.account, "-r", installation.key_file):
            encryption.provide_key_file(installation.key_file, installation.account.pw_gid)
        arguments = ["restore", str(source.generation)]
        if self._options.bucket_lost:
            arguments.append("--bucket-lost")
        if self._target.is_restored:
            arguments = ["fsck"]
            if not self._options.no_secrets:
                add_secrets(installation.load(), source.generation, self._report, source.keys)
        elif self._options.no_secrets:
            arguments.append("--no-secrets")
        elif source.secrets.single_use_link_secret:
            arguments.append("--secrets")
        self._target.begin()
        with preserve_ownership(installation.data_directories):  # a killed command leaves files of root
            self.is_complete = installation.run(*arguments) == 0
        if not self._target.is_in_place():
            raise CommandFailed("the restore has failed, as shown above")
        shutil.rmtree(self._download, ignore_errors=True)

    def _choose_retention(self) -> Retention:
        """Return the old server's rules. If its latest ones are unknown, return rules that remove nothing now."""
        source, about, directory = self._source, self._source.about, self.answers.backup_directory
        places = [list(history(directory, about.instance_id, about.store_id).values()) if directory else []]
        places.append(list(source.backups.values()))
        keep = source.scheduled.settings.keep if source.scheduled else 0
        is_scheduled = source.scheduled is not None and source.scheduled.about == about
        if is_scheduled and all(series[-1].at <= about.at for series in places if series):
            return Retention(keep, about.periods)
        rules = Retention.of_unit(self._installation.backup.environment).extended(about.periods)
        for series in filter(None, places):
            for each in series:
                rules = rules.extended(each.periods)
            rules = replace(rules, newest=max(rules.newest, keep, len(series) + 1))
        return rules

    def _backup_steps(self) -> Iterator[Step]:
        installation, account, variables = self._installation, self._installation.account, {}
        yield from handover_steps(self.answers, account)
        if self._options.trial:
            record = installation.trial_record
            yield Step(f"Note the old server's backups in {record}", partial(self._old_backups.save, record))
        # The credentials and the rules are also saved for backups that resume only later.
        if self._source.remote is not None:
            for change in offsite.changes(self._source.remote[0], True, installation.config_file, account):
                yield Step(*change)
        if self._retention != Retention.of_unit(installation.backup.environment):
            variables["BACKUP_KEEP"] = self._retention.as_options()
        if self._source.s3_option and self.config.backend.s3_bucket_name is not None:
            variables["BACKUP_OPTIONS"] = self._source.s3_option
        if variables:
            path, content = systemd.RESTORED_DROP_IN, systemd.environment_text(variables).encode()
            yield Step(f"Write the old server's backup rules to {path}", partial(write_drop_in, path, content))
