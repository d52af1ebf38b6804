"""Collects the answers of ``callfs setup`` from its options, the terminal and the present state."""

from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from callfs.cli.encryption.activation import recorded_fingerprints
from callfs.cli.files.failures import UsageFailure
from callfs.cli.files.prompts import read_secret
from callfs.cli.setup import checks, encryption, notifications, offsite, recovery_file, systemd
from callfs.cli.setup.backups import present_store
from callfs.cli.setup.checks import WrongAnswer
from callfs.cli.setup.installation import Installation
from callfs.cli.setup.options import Options
from callfs.cli.setup.prompts import NONE, Prompter, complain, until_valid
from callfs.cli.setup.settings import (
    ACME,
    FILES,
    HTTPS_PORT,
    LOOPBACK,
    PROXIED_PORT,
    PROXY,
    S3_PORT,
    SELF_SIGNED,
    SFTP_PORT,
    Answers,
    is_behind_proxy,
    is_loopback,
    listen_address,
    present_host,
    present_port,
)
from callfs.config.addresses import HostPort, tcp_address
from callfs.config.files import read_value
from callfs.config.schema import ACME_DIRECTORY_URL, ACME_DOMAIN, EMAIL, Config
from callfs.config.sources import UnreadableFile
from callfs.offline.offsite.repository import ADDRESS, Repository
from callfs.runtime import file_status

_RENEW_SECONDS = 30 * 86_400
_CERTIFICATES = f"""\
The certificate can be:
  {ACME}         automatic, from Let's Encrypt. The Internet must reach this machine's port 80 under that name.
  {SELF_SIGNED}  for a private network. Each device must be told to trust it.
  {FILES}        a certificate and a key that you already have.
  {PROXY}        that of a reverse proxy on this machine, such as Caddy or nginx."""
_ENCRYPTION = """\
Encryption protects the content of files if a disk or a backup is stolen without the key file. If the key file and
its saved copy are lost, so are all files and backups."""
_SECRETS = """\
If this machine is lost, so are links, S3 keys, second factors and the settings, unless their secrets are saved.
Anyone who gets those secrets can control the server."""
_OFFSITE = """\
A fire or a thief takes the backup disk too. CallFS can send each backup to a restic repository, such as
s3:https://HOST/BUCKET or sftp:USER@HOST:PATH."""


def is_good_self_signed(files: tuple[Path, Path], host: str) -> bool:
    """Return whether two files have a self-signed certificate for a host that is not about to expire."""
    with suppress(WrongAnswer):
        certificate = checks.check_certificate(files, host, _RENEW_SECONDS)
        return certificate.issuer == certificate.subject
    return False


class Interview:
    """
    The questions. The methods raise :class:`UsageFailure` for a wrong option or a missing answer.

    Only a first run on a terminal offers the optional features, and no run chooses one unasked.
    """

    def __init__(self, options: Options, installation: Installation, prompter: Prompter) -> None:
        self._options = options
        self._installation = installation
        self._config = installation.config
        self._ask, self._confirm = prompter.ask, prompter.confirm
        self._has_terminal = prompter.has_terminal
        self._may_offer = (
            prompter.is_interactive and options.restore is None and not file_status.exists(systemd.DROP_IN)
        )

    def answers(self) -> Answers:
        """Ask all questions. On a cluster's node, those are the ones about backups."""
        if self._installation.is_cluster:
            return self._with_repository(self._with_secrets(Answers(backup_directory=self._own_backup_directory())))
        answers = replace(self._listener(present_host(self._config)), password=self._password())
        directory = self._own_backup_directory()
        answers = replace(answers, backup_directory=directory)
        answers = replace(answers, protected_seconds=self._options.protect_history_for, keys=self._keys(directory))
        answers = self._with_repository(self._with_secrets(answers))
        return replace(answers, services=self._services(self._config, answers.certificate == PROXY))

    def restore_answers(
        self, restored: Config, directory: str | None, store_id: str | None, lacks_listener: bool
    ) -> Answers:
        """
        Ask what a backup does not tell.

        :param restored: the configuration after the restore.
        :param directory: the directory in which the old server's backups are or were.
        :param lacks_listener: whether its port and its certificate are not those of its public URL.
        """
        options, answers, has_proxy = self._options, Answers(), is_behind_proxy(restored)
        is_chosen = options.host or options.port or options.implied_certificate()
        if lacks_listener or is_chosen or not present_host(restored):
            answers = self._listener(present_host(restored))
            has_proxy = answers.certificate == PROXY
        if options.password_file is not None:
            answers = replace(answers, password=self._password())
        try:
            backup_directory = self._backup_directory(directory, store_id)
        except WrongAnswer as error:
            error.add_note("For the restored server's backups, specify --backup-dir DIR or --no-backup.")
            raise
        return replace(
            answers,
            backup_directory=backup_directory,
            protected_seconds=self._options.protect_history_for,
            services=self._services(restored, has_proxy),
            is_restore=True,
        )

    def _listener(self, present: str | None) -> Answers:
        options = self._options
        host = self._ask("Host name", "--host NAME", options.host, present, checks.check_host)
        given, port = options.implied_certificate(), None
        if given != PROXY and (given is not None or not is_behind_proxy(self._config)):
            port = self._port(host, present_port(self._config) or HTTPS_PORT)
        certificate, files = self._certificate(host)
        if certificate == PROXY:
            address = tcp_address(self._config.server.listen_addr)
            port = self._port(host, address.port if address and not self._config.tls else PROXIED_PORT, PROXY)
        elif port is None:
            port = self._port(host, HTTPS_PORT)
        acme = self._acme() if certificate == ACME else {}
        return Answers(host=host, port=port, certificate=certificate, files=files, acme=acme)

    def _port(self, host: str, usual: int, certificate: str | None = None) -> int:
        """Return the port. It becomes a question only if the usual one is taken."""
        advice = "choose another port with --port"
        if certificate != PROXY:
            advice += ". If it is a reverse proxy, use --behind-proxy"

        def check(text: str) -> int:
            if not text.isdecimal() or not 1 <= int(text) <= 65535:
                raise WrongAnswer("a port is a number from 1 to 65535")
            address = listen_address(self._config, host, int(text), certificate)
            checks.check_port(address, self._installation.service.pid, advice)
            return address.port

        try:
            return check(str(self._options.port or usual))
        except WrongAnswer as error:
            if self._options.port or not self._has_terminal:
                raise
            complain(error)
        return self._ask("Port", "--port PORT", None, None, check)

    def _certificate(self, host: str) -> tuple[str, tuple[Path, Path] | None]:
        server, own_files = self._config.server, self._installation.self_signed_files
        files = (server.cert_file, server.key_file) if server.cert_file and server.key_file else None
        present = (
            ACME if server.acme_domains else None if not files else SELF_SIGNED if files == own_files else FILES
        )
        if is_behind_proxy(self._config):
            present = PROXY

        def check(kind: str) -> tuple[str, tuple[Path, Path] | None]:
            if kind == PROXY:
                return kind, None
            if kind == SELF_SIGNED:
                return kind, files if files and is_good_self_signed(files, host) else own_files
            if kind == FILES:
                return kind, self._files(host)
            if kind != ACME:
                raise WrongAnswer(f"answer {ACME}, {SELF_SIGNED}, {FILES} or {PROXY}")
            if not ACME_DOMAIN.accepts(host):
                raise WrongAnswer(f"a CA needs a name like files.example.org; for {host}, choose {SELF_SIGNED}")
            if address := tcp_address(server.acme_listen_addr):
                advice = f"choose {SELF_SIGNED} or {FILES}, because the CA validates the name on this port"
                checks.check_port(address, self._installation.service.pid, advice)
            return kind, None

        given = self._options.implied_certificate()
        if self._has_terminal and given is None and not (present and self._options.yes):
            click.echo(_CERTIFICATES, err=True)
        return self._ask("Certificate", f"--certificate {ACME}, {SELF_SIGNED} or {FILES}", given, present, check)

    def _files(self, host: str) -> tuple[Path, Path]:
        options, server = self._options, self._config.server
        cert_file, key_file = (
            self._ask(question, option, given, str(present) if present else None, self._readable)
            for question, option, given, present in (
                ("Certificate file", "--cert-file FILE", options.cert_file, server.cert_file),
                ("Key file", "--key-file FILE", options.key_file, server.key_file),
            )
        )
        checks.check_certificate((cert_file, key_file), host)
        return cert_file, key_file

    def _readable(self, path: str) -> Path:
        return checks.check_readable(Path(path), self._installation.account)

    def _acme(self) -> dict[str, Any]:
        def check_email(text: str) -> str | None:
            if text != NONE and not EMAIL.accepts(text):
                raise WrongAnswer(f"{text!r} is not an email address; use one like admin@example.org, or {NONE}")
            return None if text == NONE else text

        options, present = self._options, self._config.server.acme_email or NONE
        email = self._ask("Email address for the CA", "--email", options.email, present, check_email)
        settings: dict[str, Any] = {"server.acme_email": email}
        if options.acme_directory is not None:
            if not ACME_DIRECTORY_URL.accepts(options.acme_directory):
                raise WrongAnswer("--acme-directory must be an https:// URL without a user name or query")
            settings["server.acme_directory_url"] = options.acme_directory
        if options.acme_ca_file is not None:
            settings["server.acme_ca_file"] = self._readable(options.acme_ca_file)
        return settings

    def _password(self) -> str | None:
        file, name = self._options.password_file, self._installation.administrator
        if name == self._config.auth.root_user:
            if file is not None:
                raise UsageFailure(f"the password of {name} is auth.root_password; omit --password-file")
            return None
        if file == "-":
            return checks.check_password(read_secret("Password", confirm=True))
        if file is not None:
            try:
                password = read_value(Path(file))
            except UnreadableFile as error:
                raise UsageFailure(f"cannot read the password from {file}: {error}") from None
            if "\n" in password:
                raise UsageFailure(f"{file} has several lines; it must contain only the password")
            return checks.check_password(password)
        # A node that does not respond is assumed to have a password if it has been set up before.
        has_password = self._installation.has_password
        is_optional = file_status.exists(systemd.DROP_IN) if has_password is None else has_password
        if is_optional and (self._options.yes or not self._has_terminal):
            return None
        if not self._has_terminal:
            raise UsageFailure(
                "there is no terminal to ask on; specify --password-file PATH, or - for standard input"
            )

        def ask() -> str | None:
            question = f"Password for {name}{' (empty to keep it)' * is_optional}"
            password = click.prompt(
                question, "" if is_optional else None, True, confirmation_prompt=True, show_default=False, err=True
            )
            return checks.check_password(password) if password else None

        return until_valid(ask)

    def _own_backup_directory(self) -> Path | None:
        present = self._installation.backup.environment.get("BACKUP_DIRECTORY")
        if not present:
            present = NONE if file_status.exists(systemd.DROP_IN) else None
        return self._backup_directory(present, present_store(self._config))

    def _backup_directory(self, present: str | None, store_id: str | None) -> Path | None:
        installation = self._installation

        def check(text: str) -> Path | None:
            if text == NONE:
                return None
            if not text.startswith(("/", "~", "./", "../")):
                raise WrongAnswer(f"{text!r} is not a full path; use one like /mnt/backup, or {NONE}")
            return checks.check_backup_directory(
                Path(text), installation.account, installation.data_directories, store_id
            )

        given = NONE if self._options.no_backup else self._options.backup_dir
        question = f"Directory for nightly backups, on another disk (or {NONE})"
        return self._ask(question, "--backup-dir DIR or --no-backup", given, present, check)

    def _keys(self, backup_directory: Path | None) -> tuple[Path, Path] | None:
        options = self._options
        if options.saved_copy is None:
            is_active = encryption.is_active(self._config, on_disks=options.encrypt)
            if options.encrypt:
                if is_active:
                    return None
            elif is_active is not False or not self._has_terminal or options.yes:
                return None
            else:
                click.echo(_ENCRYPTION, err=True)
                if not self._confirm("Encrypt the files and backups?"):
                    return None
        key_file = encryption.choose_key_file(self._installation)

        def check(text: str) -> Path:
            return encryption.check_saved_copy(Path(text), key_file, self._installation, backup_directory)

        question = "File for the saved copy of the key, such as on a USB stick"
        return key_file, self._ask(question, "--saved-copy FILE", options.saved_copy, None, check)

    def _with_secrets(self, answers: Answers) -> Answers:
        """Add where the secrets are saved."""
        options, installation = self._options, self._installation
        if options.no_secrets:
            return answers
        is_encrypted = answers.keys is not None or bool(recorded_fingerprints(self._config))
        in_backups = replace(answers, saves_settings=True, drops_recovery_key=True)
        if options.include_secrets:
            if not is_encrypted or answers.backup_directory is None:
                raise UsageFailure(
                    "--include-secrets needs encrypted backups; add --encrypt, or use --recovery-file"
                )
            return in_backups
        if options.recovery_file is None:
            if installation.backup.environment.get("BACKUP_SETTINGS"):
                return replace(answers, saves_settings=True)
            if answers.backup_directory is None or not self._may_offer:
                return answers
            click.echo(_SECRETS, err=True)
            if is_encrypted and self._confirm("Put the secrets into the encrypted backups?", True):
                return in_backups

        def check(text: str) -> Answers:
            if text == NONE:
                return answers
            path = recovery_file.check_place(Path(text), installation, answers.backup_directory)
            if path in (answers.keys or ()):
                raise WrongAnswer(f"{path} is for the encryption key; choose another name")
            return replace(answers, saves_settings=True, recovery_file=path)

        question = f"Recovery file for the secrets, such as on a USB stick (or {NONE})"
        return self._ask(question, "--recovery-file FILE", options.recovery_file, None, check)

    def _with_repository(self, answers: Answers) -> Answers:
        """Add the off-site repository. One that stays as it is need not be reachable."""
        options, installation = self._options, self._installation
        given, credentials = options.offsite, options.offsite_credentials
        is_wanted = answers.backup_directory is not None and not options.no_offsite
        if is_wanted and given is None and installation.backup.environment.get("BACKUP_OFFSITE"):
            present = Repository.read(offsite.repository_file(installation.config_file))
            if credentials is None:
                return replace(answers, repository=present)
            given = present.variables[ADDRESS]
        if not is_wanted or (given is None and not self._may_offer):
            if given is not None or credentials is not None:
                raise UsageFailure("an off-site backup needs both --backup-dir DIR and --offsite REPOSITORY")
            return answers

        def check(text: str) -> Answers:
            if text == NONE:
                return answers
            saved = offsite.present_repository(installation.config_file)
            repository = offsite.ask_repository(text, credentials, saved)
            exists = offsite.check_repository(repository, installation.account, installation.data_directories)
            return replace(answers, repository=repository, repository_exists=exists)

        if given is None:
            click.echo(_OFFSITE, err=True)
        return self._ask("Off-site repository", "--offsite REPOSITORY", given, NONE, check)

    def _services(self, config: Config, has_proxy: bool) -> dict[str, Any]:
        options, present = self._options, dict(config.items())
        settings = notifications.ask_settings(options, config, self._may_offer)
        main = tcp_address(config.server.listen_addr)
        interface = main.host if main and not is_loopback(main) else ""
        s3_interface = LOOPBACK if has_proxy else interface
        for key, name, is_wanted, address in (
            ("sftp.listen_addr", "SFTP", options.sftp, HostPort(interface, SFTP_PORT)),
            ("s3.listen_addr", "the S3 API", options.s3, HostPort(s3_interface, S3_PORT)),
        ):
            if is_wanted is None and present[key] is None and self._may_offer:
                is_wanted = self._confirm(f"Serve {name} on port {address.port}?")
            if is_wanted is False:
                settings[key] = None
            elif is_wanted and present[key] is None:
                checks.check_port(address, self._installation.service.pid, f"set {key} to another port")
                settings[key] = str(address)
        return settings
