"""The closing lines of ``callfs setup``: where the server is, and what its owner must keep."""

import shlex
from collections.abc import Iterator
from urllib.parse import urlsplit

from callfs.cli.setup import checks, offsite, proxy
from callfs.cli.setup.backups import has_backup
from callfs.cli.setup.installation import Installation
from callfs.cli.setup.plan import Plan
from callfs.cli.setup.settings import SELF_SIGNED, Answers, is_behind_proxy
from callfs.cli.setup.systemd import BACKUP, read_unit
from callfs.client.servers import DEFAULT_NAME
from callfs.config.addresses import HostPort, tcp_address
from callfs.config.schema import Config
from callfs.offline.offsite.repository import ADDRESS, KEEP_ALL
from callfs.offline.saved_settings import recovery_key_file
from callfs.runtime.file_status import exists


def summary(installation: Installation, answers: Answers, plan: Plan) -> Iterator[str]:
    """Yield the lines."""
    config = plan.config
    if not installation.is_cluster:
        yield from _access(installation, answers, plan)
    if answers.keys is not None:
        yield f"Encryption is on. Keep {answers.keys[1]} away from this machine and from the backups."
        yield "Without it or the key file, nobody can recover the files or the backups."
    if config.server.trial:
        yield from _trial(config)
        return
    if answers.backup_directory is None:
        yield "There are no nightly backups. To start them, run 'callfs setup --backup-dir DIR'."
    else:
        yield f"Backups go to {answers.backup_directory} every night."
        if not has_backup(config, answers.backup_directory):
            advice = "See 'journalctl -u callfs-backup'."
            if read_unit(BACKUP).is_running:
                advice = "When the running backup has ended, run 'callfs setup' again."
            yield f"The first backup to {answers.backup_directory} is outstanding. {advice}"
    yield from _secrets(installation, answers)
    if answers.repository is not None:
        yield from offsite.summary(answers.repository, config, installation.config_file)
    elif answers.is_restore or not installation.backup.environment.get("BACKUP_DIRECTORY"):
        yield from _stopped_offsite(installation, answers)
    if answers.is_restore and (saved := offsite.present_repository(installation.config_file)) and saved.keeps_all:
        path = offsite.repository_file(installation.config_file)
        yield f"No off-site snapshot expires, because {path} sets {KEEP_ALL}."
        yield f"Before you remove that line, check that BACKUP_KEEP in {BACKUP} has the old server's rules."
    if not (config.notifications.urls or installation.is_cluster):
        yield "Nobody is notified of problems. To change that, run 'callfs setup --notify-file FILE'."
    if answers.is_restore:
        yield "Access is as it was at the time of the backup. Repeat any later removals of users, keys and links."


def _trial(config: Config) -> Iterator[str]:
    yield "This is a trial. It makes no backups, sends no notifications or webhooks, and only reads a bucket."
    yield f"If {config.external_url}/ leads to the original, so do the trial's links. In a browser, use this"
    yield "machine's address instead. The saved login always connects to this machine."
    yield "To make this the real server, stop the original, and run 'callfs setup --promote'."


def _access(installation: Installation, answers: Answers, plan: Plan) -> Iterator[str]:
    config, sign_in = plan.config, f"Sign in as {installation.administrator}."
    if is_behind_proxy(config):
        yield from "\n".join(proxy.instructions(config)).split("\n")
        yield f"CallFS listens on {config.server.listen_addr} for the proxy at {config.external_url}/. {sign_in}"
    else:
        yield f"CallFS is running at {config.external_url}/. {sign_in}"
    yield from _other_listeners(config)
    if answers.certificate == SELF_SIGNED:
        yield f"Devices warn about the certificate until you install {config.server.cert_file} on them."
    if plan.login_name != DEFAULT_NAME:
        yield f"For the administrator's login to this server, use --server {plan.login_name}."


def _stopped_offsite(installation: Installation, answers: Answers) -> Iterator[str]:
    if (repository := offsite.present_repository(installation.config_file)) is None:
        return
    command, account = ["callfs", "setup"], installation.account
    if answers.backup_directory is None:
        command += ["--backup-dir", "DIR"]
    is_public = str(repository) == repository.variables[ADDRESS]  # an address may contain a password
    command += ["--offsite", str(repository) if is_public else "ADDRESS"]
    yield f"No backups are sent off-site. To resume that, run: {shlex.join(command)}"
    if answers.is_restore:
        yield "That takes over the repository from the old server."
    if not is_public:
        yield f"ADDRESS is the value of {ADDRESS} in {offsite.repository_file(installation.config_file)}."
    if repository.directory is not None and not checks.may_access(account, "-w", repository.directory):
        yield f"First give {repository.directory} and its content to the user {account.pw_name}."


def _other_listeners(config: Config) -> Iterator[str]:
    host = urlsplit(config.external_url).hostname or ""
    if config.sftp.listen_addr and (address := tcp_address(config.sftp.listen_addr)):
        yield f"SFTP is at sftp://{HostPort(address.host or host, address.port)}."
    if config.s3.listen_addr and config.s3.external_url:
        yield f"The S3 API is at {config.s3.external_url}."
    elif config.s3.listen_addr and (address := tcp_address(config.s3.listen_addr)):
        public = (
            proxy.s3_address(config) if is_behind_proxy(config) else HostPort(address.host or host, address.port)
        )
        yield f"The S3 API is at {urlsplit(config.external_url).scheme}://{public}."


def _secrets(installation: Installation, answers: Answers) -> Iterator[str]:
    if answers.saves_settings and exists(recovery_key_file(installation.config_file)):
        yield f"Keep {answers.recovery_file or 'the recovery file'} away from this machine and from the backups."
        yield "Without it, a restore on a new machine loses links, S3 keys, second factors and the settings."
    elif answers.backup_directory is None:
        return
    elif answers.saves_settings:
        yield "The backups have the secrets and the settings. The saved copy of the encryption key opens them."
    elif "--include-secrets" not in installation.backup.environment.get("BACKUP_OPTIONS", ""):
        yield "The backups have no secrets, so links, S3 keys, second factors and the settings would be lost with"
        yield "this machine. To keep them, run 'callfs setup --recovery-file FILE'."
