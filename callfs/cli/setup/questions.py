"""Collects the answers of ``callfs setup`` from its options, the terminal and the present state."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import click

from callfs.cli.files.common import printable
from callfs.cli.files.failures import UsageFailure
from callfs.cli.files.prompts import read_secret
from callfs.cli.setup import checks, encryption, systemd
from callfs.cli.setup.checks import WrongAnswer
from callfs.cli.setup.installation import Installation
from callfs.cli.setup.settings import (
    ACME,
    FILES,
    HTTPS_PORT,
    SELF_SIGNED,
    Answers,
    listen_address,
    present_host,
    present_port,
)
from callfs.config.addresses import tcp_address
from callfs.config.files import read_value
from callfs.config.schema import ACME_DIRECTORY_URL, ACME_DOMAIN, EMAIL
from callfs.config.sources import UnreadableFile

T = TypeVar("T")

NONE = "none"
_RENEW_SECONDS = 30 * 86_400
_CERTIFICATES = f"""\
The certificate can be:
  {ACME}         automatic, from Let's Encrypt. The Internet must reach this machine's port 80 under that name.
  {SELF_SIGNED}  for a private network. Each device must be told to trust it.
  {FILES}        a certificate and a key that you already have."""
_SHARING = """\
Explicit sharing is recommended: editors and copy tools then never change who can read a file. In return, local
modes and SFTP's chmod no longer make anything private; use the web UI or 'callfs chmod o-r' for that."""
_ENCRYPTION = """\
Encryption protects the content of files if a disk or a backup is stolen without the key file. If the key file and
its saved copy are lost, so are all files and backups."""


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of the command. ``None`` means that one was not given."""

    host: str | None
    port: int | None
    certificate: str | None
    cert_file: str | None
    key_file: str | None
    email: str | None
    acme_directory: str | None
    acme_ca_file: str | None
    password_file: str | None
    backup_dir: str | None
    no_backup: bool
    sharing: str | None
    encrypt: bool
    saved_copy: str | None
    yes: bool
    dry_run: bool

    def implied_certificate(self) -> str | None:
        """
        Return the kind of certificate that the options ask for, if any.

        :raises UsageFailure: they contradict each other.
        """
        if self.no_backup and self.backup_dir is not None:
            raise UsageFailure("specify either --backup-dir or --no-backup, not both")
        kinds = {self.certificate} - {None}
        if (self.cert_file, self.key_file) != (None, None):
            kinds.add(FILES)
        if (self.email, self.acme_directory, self.acme_ca_file) != (None, None, None):
            kinds.add(ACME)
        if len(kinds) > 1:
            raise UsageFailure(
                f"--cert-file and --key-file need --certificate {FILES}, and --email, --acme-directory and "
                f"--acme-ca-file need --certificate {ACME}"
            )
        return next(iter(kinds), None)


def is_good_self_signed(files: tuple[Path, Path], host: str) -> bool:
    """Return whether two files have a self-signed certificate for a host that is not about to expire."""
    with suppress(WrongAnswer):
        certificate = checks.check_certificate(files, host, _RENEW_SECONDS)
        return certificate.issuer == certificate.subject
    return False


class Interview:
    """
    The questions. The methods raise :class:`UsageFailure` for a wrong option or a missing answer.

    An option answers a question. Otherwise the terminal does, with the present value as its default. Without a
    terminal, or with ``--yes``, the present value is used.
    """

    def __init__(self, options: Options, installation: Installation) -> None:
        self._options = options
        self._installation = installation
        self._config = installation.config
        self._has_terminal = sys.stdin.isatty()

    def answers(self) -> Answers:
        """Ask all questions."""
        options = self._options
        host = self._ask("Host name", "--host NAME", options.host, present_host(self._config), checks.check_host)
        port = self._port(host)
        certificate, files = self._certificate(host)
        acme = self._acme() if certificate == ACME else {}
        password = self._password()
        backup_directory = self._backup_directory()
        return Answers(
            host=host,
            port=port,
            certificate=certificate,
            files=files,
            acme=acme,
            password=password,
            backup_directory=backup_directory,
            sharing=self._sharing(),
            keys=self._keys(backup_directory),
        )

    def _ask(
        self, question: str, option: str, given: str | None, present: str | None, check: Callable[[str], T]
    ) -> T:
        if given is not None:
            return check(given)
        if not self._has_terminal:
            if present is None:
                raise UsageFailure(f"there is no terminal to ask on; specify {option}")
            return check(present)
        if present is not None and self._options.yes:
            return check(present)
        return _until_valid(lambda: check(click.prompt(question, default=present, err=True).strip()))

    def _port(self, host: str) -> int:
        """Return the port. It becomes a question only if the usual one is taken."""

        def check(port: int) -> int:
            address = listen_address(self._config, host, port)
            checks.check_port(address, self._installation.service.pid, "choose another port with --port")
            return port

        try:
            return check(self._options.port or present_port(self._config) or HTTPS_PORT)
        except WrongAnswer as error:
            if self._options.port or not self._has_terminal:
                raise
            _complain(error)
        return _until_valid(lambda: check(click.prompt("Port", type=click.IntRange(1, 65535), err=True)))

    def _certificate(self, host: str) -> tuple[str, tuple[Path, Path] | None]:
        server, own_files = self._config.server, self._installation.self_signed_files
        files = (server.cert_file, server.key_file) if server.cert_file and server.key_file else None
        present = (
            ACME if server.acme_domains else None if not files else SELF_SIGNED if files == own_files else FILES
        )

        def check(kind: str) -> tuple[str, tuple[Path, Path] | None]:
            if kind == SELF_SIGNED:
                return kind, files if files and is_good_self_signed(files, host) else own_files
            if kind == FILES:
                return kind, self._files(host)
            if kind != ACME:
                raise WrongAnswer(f"answer {ACME}, {SELF_SIGNED} or {FILES}")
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
        is_optional = systemd.DROP_IN.exists() if has_password is None else has_password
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

        return _until_valid(ask)

    def _backup_directory(self) -> Path | None:
        installation = self._installation

        def check(text: str) -> Path | None:
            if text == NONE:
                return None
            if not text.startswith(("/", "~", "./", "../")):
                raise WrongAnswer(f"{text!r} is not a full path; use one like /mnt/backup, or {NONE}")
            return checks.check_backup_directory(Path(text), installation.account, installation.data_directories)

        given = NONE if self._options.no_backup else self._options.backup_dir
        present = installation.backup.environment.get("BACKUP_DIRECTORY") or (
            NONE if systemd.DROP_IN.exists() else None
        )
        question = f"Directory for nightly backups, on another disk (or {NONE})"
        return self._ask(question, "--backup-dir DIR or --no-backup", given, present, check)

    def _sharing(self) -> str | None:
        """Return the sharing policy. Only a first run asks for it, and none chooses it unasked."""
        options = self._options
        is_first = not systemd.DROP_IN.exists() and self._installation.sharing is None
        if options.sharing is not None or options.yes or not (self._has_terminal and is_first):
            return options.sharing
        click.echo(_SHARING, err=True)
        return "explicit" if click.confirm("Use explicit sharing?", default=True, err=True) else None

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
                if not click.confirm("Encrypt the files and backups?", err=True):
                    return None
        key_file = encryption.choose_key_file(self._installation)

        def check(text: str) -> Path:
            return encryption.check_saved_copy(Path(text), key_file, self._installation, backup_directory)

        question = "File for the saved copy of the key, such as on a USB stick"
        return key_file, self._ask(question, "--saved-copy FILE", options.saved_copy, None, check)


def _until_valid(ask: Callable[[], T]) -> T:
    while True:
        try:
            return ask()
        except WrongAnswer as error:
            _complain(error)


def _complain(error: WrongAnswer) -> None:
    click.echo(f"Error: {printable(str(error))}", err=True)
