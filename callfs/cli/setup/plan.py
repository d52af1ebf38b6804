"""
Lists the changes that the answers of ``callfs setup`` need, and applies them.

The steps that can break the service come first, and are rolled back together if one fails or is interrupted. Each
file is replaced atomically and the configuration last, so even a killed command leaves a valid configuration. The
other steps only add to a working node. A second run skips the steps that are done. A key file is never rolled back.
"""

import os
import signal
import stat
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

from callfs.cli.encryption.activation import saved_copy_warnings
from callfs.cli.files.failures import EXPECTED_ERRORS, format_error
from callfs.cli.setup import checks, data_disk, encryption, firewall, offsite, recovery_file, systemd
from callfs.cli.setup.backups import (
    Retention,
    adopt_backups,
    disk_warnings,
    hand_over,
    has_backup,
    present_store,
    repository_warnings,
)
from callfs.cli.setup.installation import Installation, is_password, local_client, value_text
from callfs.cli.setup.listener import VERIFIABLE_KEYS, is_in_effect
from callfs.cli.setup.logins import LoginStore, login_stores
from callfs.cli.setup.questions import is_good_self_signed
from callfs.cli.setup.settings import SELF_SIGNED, Answers, changed_settings
from callfs.cli.setup.step import Step
from callfs.cli.setup.systemd import BACKUP, DROP_IN, SERVICE, TIMER, systemctl
from callfs.client import CallFSError
from callfs.config.environment import PREFIX
from callfs.config.files import SYSTEM_FILE
from callfs.config.reload import reloadable_changes
from callfs.jobs.health.acme import read_state
from callfs.jobs.health.arrays import is_on_other_disk
from callfs.offline.backup import space
from callfs.offline.generation import BLOBS, generations, newest_by_store
from callfs.offline.reporting import CommandFailed, Reporter
from callfs.offline.saved_settings import recovery_key_file
from callfs.runtime import file_status
from callfs.runtime.certificates import certificate_pem, generate_key, key_pem, parse_key, self_signed_certificate
from callfs.runtime.disk_check import forget_disk
from callfs.runtime.disk_space import free_bytes
from callfs.runtime.durable_files import replace_durably
from callfs.runtime.quantities import size_text
from callfs.storage.finding_codes import Kind

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_UNFINISHED = Path("/run/callfs-setup.unfinished")
"""Exists while the service may not have loaded the files on disk. A reboot removes it, and restarts the service."""
_CRON_JOB = Path("/etc/cron.daily/callfs-backup")
_SELF_SIGNED_DAYS = 825
"""The longest validity that Apple's devices accept."""
_READY_SECONDS, _CERTIFICATE_SECONDS, _FIRST_BACKUP_SECONDS = 60, 300, 60
_RELOAD_SECONDS = 5


class Plan:
    """
    The changes for some answers. Creating it changes nothing.

    :ivar config: the configuration afterwards.
    :ivar settings: the settings that change, by full key.
    :ivar login_name: the name of the login of the user who runs the command.
    :raises CommandFailed: the configuration cannot be changed as needed.
    """

    def __init__(self, installation: Installation, answers: Answers, report: Reporter) -> None:
        self._before, self._answers, self._report = installation, answers, report
        self._undo: list[Callable[[], object]] = []
        self._descriptors = ExitStack()
        self._has_touched_service = False
        self._started_at = 0.0
        self._needs_self_signed = answers.certificate == SELF_SIGNED and not (
            answers.files and is_good_self_signed(answers.files, answers.host)
        )
        self.settings = changed_settings(installation.config, answers)
        new_files = installation.self_signed_files if self._needs_self_signed else ()
        self._content, self.config = installation.edited(
            self.settings, dict.fromkeys(new_files, installation.config_file)
        )
        stores = login_stores(os.environ)
        self._logins = {store: store.name_for(self.config, installation.administrator) for store in stores}
        self.login_name = self._logins[stores[0]]
        self._new_key_files = [each for each in answers.keys or () if not file_status.exists(each)]
        self._unconverted: dict[str, str] = {}
        self._encryption: list[Step] = []
        self._critical = list(self._directory_steps())
        if not installation.is_cluster:
            self._encryption += self._encryption_steps()
            self._critical += [*self._key_steps(), *self._service_steps()]
        self._recovery = [*self._secret_steps(), *self._offsite_steps()]
        storage = [*self._encryption, *self._recovery, *self._backup_steps()]
        if installation.is_cluster:
            self._additional = storage
        elif answers.host:
            self._critical += self._certificate_steps()
            self._additional = [*self._node_steps(), *self._login_steps(), *storage]
        else:
            # The name may still lead to the old machine, which is no reason to stop a restored server.
            self._additional = [*self._node_steps(), *storage, *self._certificate_steps(), *self._login_steps()]

    @property
    def steps(self) -> list[Step]:
        """All steps, in order."""
        return [*self._critical, *self._additional]

    @property
    def needs_certificate(self) -> bool:
        """Whether the node has yet to get a valid certificate from its CA."""
        if self._before.is_cluster or self.config.server.trial or not self.config.server.acme_domains:
            return False
        issued = read_state(self.config).current
        return issued is None or issued.expires_at <= time.time()

    def warnings(self) -> Iterator[str]:
        """Yield the doubts that do not prevent the setup."""
        before, directory = self._before, self._answers.backup_directory
        if before.config.server.trusted_proxies and not before.config.tls and self.config.tls:
            yield "the node is configured for a reverse proxy, which will have to connect with HTTPS"
        # The CA needs an open port during the setup. The other ports can wait for the closing lines.
        if self.needs_certificate and (advice := firewall.warning(self.config)):
            yield f"{advice}. Do that first, or the CA cannot issue the certificate"
        if self._answers.keys is not None:
            key_file, copy = self._answers.keys
            yield from saved_copy_warnings(copy, key_file, before.data_directories, directory)
        if (file := self._answers.recovery_file) and not is_on_other_disk(file.parent, [before.config_file.parent]):
            yield f"{file} is not on a separate disk, so it can be lost together with the configuration"
        if directory is None:
            return
        if (stores := newest_by_store(directory)) and present_store(before.config) not in stores:
            yield f"{directory} has the backups of another server; to bring that back, use --restore instead"
        if self._encryption and has_backup(self.config, directory):
            yield f"the existing backups in {directory} are not converted, and may hold plaintext until they expire"
            root = self.config.backend.localfs_root_path
            if root is not None and (needed := space.tree_bytes(root / BLOBS)) > free_bytes(directory):
                yield (
                    f"the next backup copies up to {size_text(needed)} again, but the backup disk of {directory} "
                    f"has {space.describe(directory)}; make room first, or the backups will fail"
                )
        yield from disk_warnings(before.config, directory, self._answers.recovery_file)
        if (repository := self._answers.repository) is not None and repository.directory is not None:
            yield from repository_warnings(before.config, directory, repository.directory)
        own = before.backup.environment
        if names := [name for name in before.service.environment if name.startswith(PREFIX) and name not in own]:
            yield f"only the service has {', '.join(names)}; if backups need that, add it to {BACKUP}"
        if file_status.exists(_CRON_JOB):
            yield f"{_CRON_JOB} also makes backups; remove it, or the two jobs would delete each other's backups"

    def apply(self) -> None:
        """
        Make the changes. The signals in :data:`SIGNALS` must raise :class:`KeyboardInterrupt`.

        :raises CommandFailed: a step failed. Its notes say what is in effect.
        """
        self._started_at = time.time()
        try:
            for step in self._critical:
                step.run()
        except BaseException as error:
            for number in SIGNALS:
                signal.signal(number, signal.SIG_IGN)
            error.add_note(self._roll_back())
            if kept := [str(each) for each in self._new_key_files if file_status.exists(each)]:
                error.add_note(f"Only the new key remains, in {' and '.join(kept)}. The next run uses it.")
            raise
        finally:
            self._descriptors.close()
        _UNFINISHED.unlink(missing_ok=True)
        try:
            for step in self._additional:
                step.run()
        except BaseException as error:
            command = "the same command" if self._answers.is_restore else "'callfs setup'"
            error.add_note(f"The server runs at {self.config.external_url}. Run {command} again to finish.")
            raise
        if self._unconverted:
            failure = CommandFailed("these files were not encrypted; correct that, and run 'callfs setup' again")
            for path, reason in self._unconverted.items():
                failure.add_note(f"  {path}: {reason}")
            raise failure

    def _roll_back(self) -> str:
        """Undo the critical steps, and return a sentence on the result."""
        actions, problems = self._undo[::-1], []
        if self._has_touched_service:
            actions.append(partial(systemctl, "restart" if self._before.service.is_running else "stop", SERVICE))
        for action in actions:
            try:
                action()
            except (CommandFailed, OSError) as error:
                problems.append(str(error))
        if problems:
            return (
                f"The return to the previous state failed too: {'; '.join(problems)}. See 'journalctl -u callfs'."
            )
        if not self._has_touched_service:
            return "Nothing was changed."
        _UNFINISHED.unlink(missing_ok=True)
        if self._answers.is_restore and not self._before.service.is_running:
            return "The data is restored, but the service is stopped. Correct that, and run the same command again."
        return "The previous configuration is in effect again."

    def _directory_steps(self) -> Iterator[Step]:
        directories, account = data_disk.separate_directories(self._before), self._before.account
        for each in directories:
            checks.check_mounted(each)
        directories = [
            each
            for each in directories
            if all(entry.name == "lost+found" for entry in file_status.matching(each, "*"))
        ]
        for directory in filter(None, [*sorted(directories), self._answers.backup_directory]):
            if checks.may_access(account, "-w", directory):
                continue
            text = f"Give {directory} to" if file_status.exists(directory) else f"Create {directory} for"
            yield Step(
                f"{text} the user {account.pw_name}",
                partial(self._prepare_directory, directory, bool(generations(directory))),
            )

    def _prepare_directory(self, directory: Path, has_backups: bool) -> None:
        account = self._before.account
        if has_backups:
            adopt_backups(directory, account)
        else:
            hand_over(directory, account, self._undo, self._descriptors)
        if not checks.may_access(account, "-w", directory):
            raise CommandFailed(
                f"the service's user {account.pw_name} cannot write to {directory}; check its mode, or mount the "
                f"disk with the option uid={account.pw_uid}"
            )

    def _key_steps(self) -> Iterator[Step]:
        if self._answers.keys is None:
            return
        (key_file, copy), account = self._answers.keys, self._before.account
        if "encryption.key_file" in self.settings and not checks.may_access(account, "-r", key_file):
            text = (
                f"Let the user {account.pw_name} read"
                if file_status.exists(key_file)
                else "Create the encryption key file"
            )
            yield Step(f"{text} {key_file}", partial(encryption.provide_key_file, key_file, account.pw_gid))
        if not file_status.exists(copy):
            yield Step(f"Save a copy of the key file as {copy}", partial(encryption.save_copy, key_file, copy))

    def _service_steps(self) -> Iterator[Step]:
        before = self._before
        if self._needs_self_signed:
            yield Step(f"Create a self-signed certificate for {self._answers.host}", self._create_certificate)
        if self.settings:
            lines = (
                f"{key}: {'(removed)' if new is None else value_text(new)}" for key, new in self.settings.items()
            )
            yield Step("\n    ".join([f"Change {before.config_file}:", *lines]), self._write_configuration)
        is_stale = not before.is_current or file_status.exists(_UNFINISHED)
        if (drop_in := data_disk.changed_drop_in(before)) is not None:
            yield Step(
                f"Write the service's data directories to {data_disk.DROP_IN}", partial(self._open_sandbox, drop_in)
            )
            is_stale = True
        # The node may reject a reload, so only a reload whose effect shows can be trusted.
        is_verifiable = self._needs_self_signed or not VERIFIABLE_KEYS.isdisjoint(self.settings)
        if not before.service.is_running:
            yield Step("Start the service", self._restart)
        elif (
            is_stale
            or reloadable_changes(before.config, self.config).after_restart
            or (self.settings and not is_verifiable)
        ):
            yield Step("Restart the service", self._restart)
        elif is_verifiable:
            yield Step("Reload the service", self._reload)

    def _certificate_steps(self) -> Iterator[Step]:
        server = self.config.server
        if self.needs_certificate:
            text = f"Get a certificate for {', '.join(server.acme_domains)} from {server.acme_directory_url}"
            yield Step(text, self._wait_for_certificate)

    def _replace(self, path: Path, data: bytes, mode: int = 0o600, owner: tuple[int, int] | None = None) -> None:
        _UNFINISHED.touch()
        self._undo.append(partial(self._restore, path, _content_of(path)))
        write_file(path, data, mode, owner)

    def _restore(self, path: Path, content: bytes | None) -> None:
        if _content_of(path) == content:
            return
        config_file = self._before.config_file
        if content is not None:
            write_file(path, content)
        elif self.settings and _content_of(config_file) == self._content:
            raise CommandFailed(f"{path} was kept, because {config_file} still needs it")
        else:
            path.unlink()

    def _create_certificate(self) -> None:
        (cert_file, key_file), owner = self._before.self_signed_files, (0, self._before.account.pw_gid)
        try:
            key = parse_key(key_file.read_text())  # with the same key, the two files match at every moment
        except FileNotFoundError, ValueError:
            self._replace(key_file, key_pem(key := generate_key()).encode(), 0o640, owner)
        certificate = self_signed_certificate(key, [self._answers.host], _SELF_SIGNED_DAYS)
        self._replace(cert_file, certificate_pem(certificate).encode(), 0o644, owner)

    def _write_configuration(self) -> None:
        path = self._before.config_file.resolve()
        if path.read_bytes() != self._before.content:
            raise CommandFailed(f"{path} has changed since it was read; run the command again")
        self._replace(path, self._content)

    def _open_sandbox(self, content: bytes) -> None:
        data_disk.DROP_IN.parent.mkdir(exist_ok=True)
        self._undo.append(partial(systemctl, "daemon-reload"))
        if (previous := _content_of(data_disk.DROP_IN)) is None:
            self._undo.append(partial(data_disk.DROP_IN.unlink, missing_ok=True))
        else:
            self._undo.append(partial(write_file, data_disk.DROP_IN, previous))
        _UNFINISHED.touch()
        write_file(data_disk.DROP_IN, content, 0o644)

    def _is_ready(self) -> bool:
        with local_client(self.config) as client:
            return bool(client.policy("/")) and is_in_effect(self.config)

    def _restart(self) -> None:
        self._has_touched_service = True
        try:
            if file_status.exists(data_disk.DROP_IN):  # it may also come from an interrupted run
                systemctl("daemon-reload")
            systemctl("restart", SERVICE)
            _wait_until(self._is_ready, _READY_SECONDS, "it does not respond with the new settings")
        except CommandFailed as error:
            raise self._failure(f"the service did not restart: {error}", SERVICE) from None

    def _reload(self) -> None:
        self._has_touched_service = True
        try:
            systemctl("reload", SERVICE)
            _wait_until(self._is_ready, _RELOAD_SECONDS, "the reload has not taken effect")
        except CommandFailed as error:
            self._report.say(f"Restarting the service, because {error}")
            self._restart()

    def _wait_for_certificate(self) -> None:
        has_asked_for_retry = False

        def is_issued() -> bool:
            nonlocal has_asked_for_retry
            with local_client(self.config) as client:
                findings = client.status()["findings"]
            finding: dict[str, Any] = next((each for each in findings if each["subject_kind"] == Kind.ACME), {})
            if not (details := finding.get("details")):
                return False
            if (
                details["failed_at"]
                and datetime.fromisoformat(details["failed_at"]).timestamp() >= self._started_at
            ):
                # Omit the next attempt and the advice to reload, which do not apply after the rollback.
                raise CommandFailed(f"{details['error']}. Next step: {details['remedy']}")
            if details["state"] != "valid" and details["next_attempt_at"] and not has_asked_for_retry:
                has_asked_for_retry = True  # the node is backing off after an earlier failure
                systemctl("reload", SERVICE)
            return bool(details["state"] == "valid")

        self._report.say("Waiting for the certificate...")
        _wait_until(is_issued, _CERTIFICATE_SECONDS, "the CA has not issued a certificate")

    def _node_steps(self) -> Iterator[Step]:
        before, password = self._before, self._answers.password
        if not before.service.is_enabled:
            yield Step("Start the service at boot", partial(systemctl, "enable", SERVICE))
        if password is not None and not (
            before.has_password and is_password(before.config, before.administrator, password)
        ):
            yield Step(f"Set the password of {before.administrator}", partial(self._set_password, password))

    def _set_password(self, password: str) -> None:
        with local_client(self.config) as client:
            client.set_password(self._before.administrator, password)

    def _login_steps(self) -> Iterator[Step]:
        for store, name in self._logins.items():
            if self.settings or self._needs_self_signed or not store.is_current(name, self.config):
                others = [each for each in store.local_names(self._before.config) if each != name]
                text = f"Save the login {name} in {store.path}"
                if others:
                    text += f", and point {', '.join(others)} to {self.config.external_url}"
                yield Step(text, partial(self._save_login, store, name, others))

    def _save_login(self, store: LoginStore, name: str, others: list[str]) -> None:
        try:
            store.save(name, self.config, self._before.administrator, others)
        except (CommandFailed, *EXPECTED_ERRORS) as error:
            self._report.warn(
                f"Warning: the login was not saved in {store.path}: "
                f"{error if isinstance(error, CommandFailed) else format_error(error)}. Correct that, and run "
                "'callfs setup' again."
            )

    def _encryption_steps(self) -> Iterator[Step]:
        keys = self._answers.keys
        is_active = encryption.is_active(self._before.config, on_disks=keys is not None)
        if keys is not None and not is_active:
            text = "Enable encryption; from then on, the service needs the key file"
            yield Step(text, partial(encryption.enable, self.config, keys[1]))
        elif not (is_active and encryption.has_plaintext(self._before.config)):
            return
        yield Step("Encrypt the existing files; they stay available meanwhile", self._convert)

    def _convert(self) -> None:
        self._unconverted = encryption.convert(self.config)

    def _secret_steps(self) -> Iterator[Step]:
        before, answers = self._before, self._answers
        if answers.recovery_file is not None:
            arguments = answers.recovery_file, before, answers.backup_directory
            if self.settings or self._needs_self_signed or not recovery_file.is_current(*arguments):
                text = f"Write the recovery file {answers.recovery_file}"
                yield Step(text, partial(recovery_file.write, *arguments))
        key_file = recovery_key_file(before.config_file)
        if answers.drops_recovery_key and file_status.exists(key_file):
            yield Step("Stop using the recovery file; the existing backups still need it", key_file.unlink)

    def _offsite_steps(self) -> Iterator[Step]:
        before, repository, exists = self._before, self._answers.repository, self._answers.repository_exists
        if repository is not None and exists is not None:
            for change in offsite.changes(repository, exists, before.config_file, before.account):
                yield Step(*change)

    def _unit_steps(self) -> Iterator[Step]:
        before, answers, present = self._before, self._answers, self._before.backup.environment
        directory, directories = answers.backup_directory, []
        variables = {"BACKUP_DIRECTORY": str(directory or ""), "BACKUP_CONFIG": str(before.config_file)}
        if directory is not None:
            directories = [directory, *before.data_directories]
        if answers.saves_settings:
            variables["BACKUP_SETTINGS"] = "--include-settings"
        if answers.repository is not None:
            variables["BACKUP_OFFSITE"] = str(offsite.repository_file(before.config_file))
        elif present.get("BACKUP_OFFSITE"):
            yield Step("Stop the off-site backups", partial(offsite.forget, self.config, before.config_file))
        optional = {"BACKUP_SETTINGS", "BACKUP_OFFSITE"}
        if before.is_cluster:
            variables["BACKUP_SCOPE"] = "--cluster"
            optional.add("BACKUP_SCOPE")
        if optional.intersection(variables).difference(present):
            raise CommandFailed(f"{BACKUP} lacks the variables that this command sets; {systemd.REPLACE_UNITS}")
        repository = answers.repository.directory if answers.repository else None
        content = systemd.drop_in_text(variables, directories, repository).encode()
        # An earlier run may have been interrupted before systemd had read the file.
        is_loaded = all(
            present.get(name, "") == variables.get(name, "") for name in ("BACKUP_DIRECTORY", *optional)
        )
        if _content_of(DROP_IN) != content or not is_loaded:
            yield Step(f"Write {DROP_IN}", partial(write_drop_in, DROP_IN, content))
        for variable, path in systemd.FAILURE_DROP_INS.items():
            content = systemd.environment_text({variable: str(before.config_file)}).encode()
            if (before.config_file != SYSTEM_FILE or file_status.exists(path)) and _content_of(path) != content:
                yield Step(f"Write {path}", partial(write_drop_in, path, content))

    def _backup_steps(self) -> Iterator[Step]:
        before, directory = self._before, self._answers.backup_directory
        is_new = before.backup.environment.get("BACKUP_DIRECTORY") != str(directory or "")
        yield from self._unit_steps()
        if directory is None:
            if before.timer.is_enabled or before.timer.is_running:
                yield Step("Stop the nightly backups", partial(systemctl, "disable", "--now", TIMER))
            return
        if is_new or not (before.timer.is_enabled and before.timer.is_running):
            retention = Retention.of_unit(before.backup.environment)
            text = f"Back up to {directory} every night (keep {retention})"
            removed, total = retention.preview(self.config, directory, time.time())
            if removed:
                text += f"\n  Remove {removed} of the {total} backups in {directory} after the next backup"
            yield Step(text, partial(systemctl, "enable", "--now", TIMER))
        if not before.backup.is_running and self._needs_backup(directory):
            text = f"Back up to {directory} now"
            is_sent = self._answers.repository is not None and not self._answers.is_restore
            if is_sent and offsite.is_deferred(self.config, before.config_file):
                text += f", and take over {self._answers.repository} from the old server"
            yield Step(text, partial(self._back_up, directory))

    def _needs_backup(self, directory: Path) -> bool:
        before, answers = self._before, self._answers
        if answers.is_restore or self._encryption or self._recovery:
            return True
        if before.is_cluster and not before.backup.environment.get("BACKUP_SCOPE"):
            return True
        if answers.saves_settings and not before.backup.environment.get("BACKUP_SETTINGS"):
            return True
        if answers.repository and not offsite.has_backup(answers.repository, self.config, before.config_file):
            is_named = answers.repository_exists is not None
            if is_named or not offsite.is_deferred(self.config, before.config_file):
                return True
        return not has_backup(self.config, directory)

    def _back_up(self, directory: Path) -> None:
        if is_on_other_disk(directory, self.config.data_paths()):
            forget_disk(directory, self.config.backend.localfs_root_path)  # the disk may have been replaced
        try:
            systemctl("start", BACKUP, timeout_seconds=_FIRST_BACKUP_SECONDS)
        except systemd.StillRunning:
            self._report.say("The backup continues in the background; see 'journalctl -u callfs-backup'.")
        except CommandFailed as error:
            if not self._answers.expects_damage:
                raise self._failure(f"the backup failed: {error}", BACKUP) from None
            self._report.warn("Warning: the backup has reported problems too; see 'journalctl -u callfs-backup'.")

    def _failure(self, text: str, unit: str) -> CommandFailed:
        error = CommandFailed(text)
        for line in systemd.recent_log(unit, self._started_at):
            error.add_note(f"  {line}")
        return error


def write_file(path: Path, data: bytes, mode: int = 0o600, owner: tuple[int, int] | None = None) -> None:
    """Write a file atomically and durably. An existing file keeps its mode and its owner."""
    with suppress(FileNotFoundError):
        status = path.stat()
        mode, owner = stat.S_IMODE(status.st_mode), (status.st_uid, status.st_gid)
    replace_durably(path, data, mode, owner)


def write_drop_in(path: Path, content: bytes) -> None:
    """Write a drop-in file, and make systemd read it."""
    path.parent.mkdir(exist_ok=True)
    write_file(path, content, 0o644)
    systemctl("daemon-reload")


def _content_of(path: Path) -> bytes | None:
    with suppress(FileNotFoundError):
        return path.read_bytes()
    return None


def _wait_until(condition: Callable[[], bool], seconds: float, problem: str) -> None:
    deadline, reason = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except CallFSError as error:
            reason = f": {error}"
        time.sleep(0.1)
    raise CommandFailed(f"{problem} after {seconds} seconds{reason}")
