"""The options of ``callfs setup``, and the combinations that it refuses."""

from dataclasses import dataclass, fields

from callfs.cli.files.failures import UsageFailure
from callfs.cli.setup.settings import ACME, FILES, PROXY
from callfs.offline.reporting import CommandFailed

_CONFLICTS = (
    ("backup-dir", "no-backup"),
    ("offsite", "no-offsite"),
    ("offsite", "no-backup"),
    ("include-secrets", "no-backup"),
    ("include-secrets", "recovery-file"),
    ("include-secrets", "no-secrets"),
    ("recovery-file", "no-secrets"),
    ("notify-file", "no-notifications"),
    ("heartbeat-file", "no-notifications"),
    ("restore", "encrypt"),
    ("restore", "include-secrets"),
    ("restore", "offsite"),
    ("trial", "backup-dir"),
    *(("promote", each) for each in ("restore", "encrypt", "saved-copy", "offsite", "offsite-credentials")),
    *(("promote", each) for each in ("include-secrets", "recovery-file", "no-secrets")),
)
_FOR_RESTORE = ("snapshot", "allow-damage", "bucket-lost", "trial")
_NOT_ON_TRIALS = ("backup-dir", "offsite", "offsite-credentials", "include-secrets", "recovery-file")
_FOR_CLUSTERS = (
    "backup_dir",
    "no_backup",
    "offsite",
    "no_offsite",
    "offsite_credentials",
    "include_secrets",
    "recovery_file",
    "no_secrets",
    "allow_older_build",
    "yes",
    "dry_run",
)


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of the command. ``None`` means that one was not given."""

    host: str | None
    port: int | None
    certificate: str | None
    behind_proxy: bool
    cert_file: str | None
    key_file: str | None
    email: str | None
    acme_directory: str | None
    acme_ca_file: str | None
    password_file: str | None
    backup_dir: str | None
    no_backup: bool
    offsite: str | None
    no_offsite: bool
    offsite_credentials: str | None
    protect_history_for: int | None
    encrypt: bool
    saved_copy: str | None
    include_secrets: bool
    recovery_file: str | None
    no_secrets: bool
    notify_file: str | None
    heartbeat_file: str | None
    no_notifications: bool
    sftp: bool | None
    s3: bool | None
    restore: str | None
    snapshot: str | None
    allow_damage: bool
    bucket_lost: bool
    trial: bool
    promote: bool
    install_only: bool
    allow_older_build: bool
    yes: bool
    dry_run: bool

    def check(self) -> None:
        """Raise :class:`UsageFailure` if the options contradict each other."""
        for one, other in _CONFLICTS:
            if self._is_given(one) and self._is_given(other):
                raise UsageFailure(f"specify either --{one} or --{other}, not both")
        for name in _FOR_RESTORE:
            if self._is_given(name) and self.restore is None:
                raise UsageFailure(f"--{name} requires --restore")
        if self.install_only and (refused := self.answers):
            raise UsageFailure(f"--install-only configures nothing; omit it, or omit {', '.join(refused)}")
        self.implied_certificate()

    @property
    def answers(self) -> list[str]:
        """The given options that concern more than the installation of the program."""
        return self._given_except("install_only", "allow_older_build", "yes", "dry_run")

    def check_for_cluster(self) -> None:
        """Raise :class:`CommandFailed` for an option that does not concern the backups."""
        if refused := self._given_except(*_FOR_CLUSTERS):
            raise CommandFailed(
                f"this node is part of a cluster, where the setup manages only the backups; omit "
                f"{', '.join(refused)}, and see the manual's pages on clusters"
            )

    def check_for_trial(self) -> None:
        """Raise :class:`CommandFailed` for an option that would set up backups on an existing trial."""
        if refused := [f"--{name}" for name in _NOT_ON_TRIALS if self._is_given(name)]:
            raise CommandFailed(
                f"this server is a trial, which makes no backups; omit {', '.join(refused)}, or first make it the "
                "real server with 'callfs setup --promote'"
            )

    def _given_except(self, *allowed: str) -> list[str]:
        given = [each.name for each in fields(self) if self._is_given(each.name)]
        given += [f"no_{name}" for name in ("sftp", "s3") if getattr(self, name) is False]
        if self.protect_history_for == 0:
            given.append("protect_history_for")
        return [f"--{name.replace('_', '-')}" for name in given if name not in allowed]

    def _is_given(self, option: str) -> bool:
        return getattr(self, option.replace("-", "_")) not in (None, False)

    def implied_certificate(self) -> str | None:
        """
        Return the kind of certificate that the options ask for, if any.

        :raises UsageFailure: they contradict each other.
        """
        kinds = {self.certificate} - {None}
        if (self.cert_file, self.key_file) != (None, None):
            kinds.add(FILES)
        if (self.email, self.acme_directory, self.acme_ca_file) != (None, None, None):
            kinds.add(ACME)
        if self.behind_proxy:
            if kinds:
                raise UsageFailure("with --behind-proxy, the proxy has the certificate; omit the options for one")
            return PROXY
        if len(kinds) > 1:
            raise UsageFailure(
                f"--cert-file and --key-file need --certificate {FILES}, and --email, --acme-directory and "
                f"--acme-ca-file need --certificate {ACME}"
            )
        return next(iter(kinds), None)
