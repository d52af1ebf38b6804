"""``callfs setup``: its options, and the order of its work."""

import fcntl
import os
import signal
import sys
import tempfile
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any, NoReturn

import click

from callfs import __version__
from callfs.cli.files.failures import EXPECTED_ERRORS, FAILURE_STATUS, USAGE_ERRORS, USAGE_STATUS, UsageFailure
from callfs.cli.options import config_option, config_path, exit_if_invalid
from callfs.cli.quantities import Duration
from callfs.cli.setup import firewall, systemd
from callfs.cli.setup.checks import fetch_terms
from callfs.cli.setup.data_disk import require_writable
from callfs.cli.setup.installation import Installation, inspect
from callfs.cli.setup.listener import name_leads_elsewhere
from callfs.cli.setup.notifications import HEARTBEAT, URLS
from callfs.cli.setup.options import Options
from callfs.cli.setup.plan import SIGNALS, Plan
from callfs.cli.setup.prompts import Prompter
from callfs.cli.setup.questions import Interview
from callfs.cli.setup.restore.handover import handover_steps
from callfs.cli.setup.restore.plan import RestorePlan
from callfs.cli.setup.restore.trial import promotion_answers, promotion_warnings
from callfs.cli.setup.service.plan import ServicePlan
from callfs.cli.setup.settings import ACME, FILES, SELF_SIGNED, Answers
from callfs.cli.setup.summary import summary
from callfs.cli.store_job import TERMINAL, format_error
from callfs.config.schema import MAX_RETENTION_DAYS, ServerConfig
from callfs.errors import KeysUnusable, StartupError
from callfs.offline.generation import NoBackup
from callfs.offline.reporting import CommandFailed
from callfs.runtime.file_status import exists

_LOCK = "/run/callfs-setup.lock"


def _check_sharing(_context: click.Context, _parameter: click.Parameter, value: str | None) -> None:
    if value == "modes":
        raise click.BadParameter(
            "sharing is always explicit; omit the option, and use 'callfs chmod' or 'callfs put --private' to make "
            "an entry private"
        )


@click.command()
@config_option
@click.option("--host", metavar="NAME", help="Host name under which people reach the server.")
@click.option("--port", type=click.IntRange(1, 65535), help="Port for HTTPS. Defaults to the present one, or 443.")
@click.option(
    "--certificate",
    type=click.Choice([ACME, SELF_SIGNED, FILES]),
    help="Get the certificate automatically from Let's Encrypt or another ACME CA, create it, or use your own.",
)
@click.option(
    "--behind-proxy",
    is_flag=True,
    help="Serve HTTP to a reverse proxy on this machine, on --port or 8443, and print blocks for Caddy and nginx.",
)
@click.option(
    "--cert-file",
    metavar="FILE",
    help="Your certificate, followed by any intermediate certificates. It is used in place, so the user "
    "callfs must be able to read it and its key. Reload the service after a renewal.",
)
@click.option("--key-file", metavar="FILE", help="The key of your certificate, without a passphrase.")
@click.option("--email", metavar="ADDRESS", help="Contact address for the CA, or none.")
@click.option("--acme-directory", metavar="URL", help="Directory URL of another CA than Let's Encrypt.")
@click.option("--acme-ca-file", metavar="FILE", help="Certificates to trust for the connection to that CA.")
@click.option("--password-file", metavar="PATH", help="File with the administrator's password, or - for stdin.")
@click.option("--backup-dir", metavar="DIR", help="Directory for nightly backups, on another disk.")
@click.option("--no-backup", is_flag=True, help="Make no nightly backups.")
@click.option("--offsite", metavar="REPOSITORY", help="Also send each backup to this restic repository.")
@click.option("--no-offsite", is_flag=True, help="Send no backups off-site.")
@click.option(
    "--offsite-credentials",
    metavar="PATH",
    help="File with RESTIC_PASSWORD and the repository's credentials, as NAME=value lines.",
)
@click.option(
    "--sharing", type=click.Choice(["explicit", "modes"]), hidden=True, expose_value=False, callback=_check_sharing
)
@click.option(
    "--protect-history-for",
    type=Duration("1s", f"{MAX_RETENTION_DAYS}d", off="0", needs_unit=True, is_long=True),
    help="Also refuse writes instead of purging an application's history up to this age; 0 turns it off.",
)
@click.option("--encrypt", is_flag=True, help="Encrypt new and existing files, and the backups.")
@click.option(
    "--saved-copy",
    metavar="FILE",
    help="Where to save a copy of the encryption key file, away from the data and the backups. Implies --encrypt. "
    "With --restore: the copy to read.",
)
@click.option(
    "--include-secrets", is_flag=True, help="Put the secrets and the settings into the encrypted backups."
)
@click.option(
    "--recovery-file",
    metavar="FILE",
    help="Where to save the secrets and the settings instead. With --restore: the file to read.",
)
@click.option(
    "--no-secrets",
    is_flag=True,
    help="Do not save or restore the secrets, which links, S3 keys and second factors need.",
)
@click.option(
    "--notify-file",
    metavar="FILE",
    help="File with Apprise URLs for notifications, one on each line. An empty file removes them.",
)
@click.option(
    "--heartbeat-file", metavar="FILE", help="File with a URL to call while all is well. An empty file removes it."
)
@click.option("--no-notifications", is_flag=True, help="Send no notifications or heartbeats.")
@click.option("--sftp/--no-sftp", default=None, help="Whether to serve SFTP, on port 2022.")
@click.option("--s3/--no-s3", default=None, help="Whether to serve the S3 API, on port 9000, or 9443 of a proxy.")
@click.option(
    "--restore",
    metavar="BACKUP",
    help="Bring back a server from a backup, a directory of backups or a restic repository.",
)
@click.option("--snapshot", metavar="ID", help="With --restore: the repository's snapshot, instead of the newest.")
@click.option(
    "--allow-damage", is_flag=True, help="With --restore: continue if some files are damaged in the backup."
)
@click.option(
    "--bucket-lost",
    is_flag=True,
    help="With --restore: put the content that was in S3 on the disk, and use no bucket.",
)
@click.option(
    "--trial", is_flag=True, help="With --restore: test the backup on a spare machine, beside the running original."
)
@click.option("--promote", is_flag=True, help="Make a trial the real server, and resume the old server's backups.")
@click.option(
    "--install-only",
    is_flag=True,
    help="Install or upgrade the service, but do not configure it. A running service is restarted; a stopped one "
    "is not started.",
)
@click.option(
    "--allow-older-build",
    is_flag=True,
    help="Install this program even if the service runs a newer build of the same version.",
)
@click.option(
    "-y",
    "--yes",
    is_flag=True,
    help="Keep the present answers, and apply the changes without asking. This accepts the CA's terms of service.",
)
@click.option("--dry-run", is_flag=True, help="Show the changes, but do not make them.")
def setup(**given: Any) -> None:
    """
    Install the service, and set it up for other people: HTTPS, the administrator's password and nightly backups.

    Run the command as root. It asks for the answers that no option gives, and shows its changes before it makes
    them. It also saves the administrator's login. Encryption is off unless you choose it.

    The self-contained file and a virtual environment first install the users, the directories, the systemd units
    and /usr/local/bin/callfs. A newer version upgrades them and restarts the service. If a self-contained file
    fails before its node is ready, the previous file returns, and so does the metadata of an SQLite store without
    Raft. The units of the Debian package and hand-made units are never changed. If sudo does not search
    /usr/local/bin, as on RHEL, the command is also linked into /usr/sbin.

    The setup never changes a firewall. If firewalld closes the server's ports, it shows how to open them.

    Run it again to change an answer. Keys, data and other settings are kept, and encryption is never disabled. If
    the service does not start or the CA refuses, the previous configuration is restored.

    On a cluster's node, it sets up only the backups, which then cover the whole cluster. If the upgraded node
    waits for the upgrade of other nodes, the command names them, configures nothing, and succeeds.

    The recovery file never needs an update, because its key opens the current settings in each backup. Those stay
    encrypted even if you disable encryption.

    On a new machine, --restore verifies a backup, restores it with its settings, starts the server and resumes the
    backups. It never replaces a store that has files or users. If it is interrupted, run it again. The next
    nightly backup takes over the off-site repository. A cluster's backup is restored onto this machine alone.

    A restore keeps a surviving configuration, and the newer data on a surviving data disk. The comments of a lost
    configuration do not return. For a backup that was made by hand, the nightly job's options come from the newest
    nightly backup beside it. KEEP_ALL_SNAPSHOTS stays in offsite.env unless the file of --offsite-credentials sets
    it to no. A bucket that this machine's configuration names replaces the old server's.

    A trial only reads the backup and any bucket. It makes no backups, sends no notifications, heartbeats or
    webhooks, orders no certificate, and contacts no other node. It needs SQLite. With --trial, the options
    --no-backup, --no-offsite and --no-notifications apply after the promotion.

    Exit status: 0 on success, 1 on failure or if an upgrade was undone, 2 on a wrong or missing answer or key, or
    a configuration error.
    """
    interruption = signal.SIGINT.value

    def interrupt(number: int, _frame: object) -> None:
        nonlocal interruption
        interruption = number
        raise KeyboardInterrupt

    for number in SIGNALS:
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, interrupt)
    try:
        with exit_if_invalid():
            _set_up(Options(**given))
    except (KeyboardInterrupt, click.Abort) as error:
        _fail("interrupted", error, 128 + interruption)
    except KeysUnusable as error:
        _fail(str(error), error, USAGE_STATUS)
    except (CommandFailed, NoBackup, StartupError, *EXPECTED_ERRORS) as error:
        _fail(format_error(error), error, USAGE_STATUS if isinstance(error, USAGE_ERRORS) else FAILURE_STATUS)


def _fail(text: str, error: BaseException, status: int) -> NoReturn:
    for line in (f"callfs setup: {text}", *getattr(error, "__notes__", ())):
        TERMINAL.warn(line)
    sys.exit(status)


def _set_up(options: Options) -> None:
    options.check()
    if os.geteuid() != 0:
        raise CommandFailed("the command changes the system's service, so it needs root; run it again with sudo")
    try:
        fcntl.flock(os.open(_LOCK, os.O_RDONLY | os.O_CREAT, 0o600), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise CommandFailed("another 'callfs setup' is running; wait for it to finish") from None
    service = ServicePlan(options)
    if service.steps or options.install_only:
        _install(service, options)
    if service.steps and options.dry_run:
        return
    if (waiting := systemd.read_unit(systemd.SERVICE).upgrade_wait) is not None:
        TERMINAL.say(f"The node is waiting: {waiting}. It then serves without another step here.")
        if options.answers:
            raise CommandFailed(f"a waiting node cannot be configured; repeat {', '.join(options.answers)} later")
        return
    if options.install_only:
        return
    try:
        _configure(options)
    except BaseException as error:
        if service.steps:
            error.add_note("The installation before that is complete. Run 'callfs setup' again to configure it.")
        raise


def _install(service: ServicePlan, options: Options) -> None:
    _show([step.text for step in service.steps], service.warnings(), options.dry_run)
    if options.dry_run:
        if not options.install_only:
            TERMINAL.say("The answers are checked, and the other changes are shown, after this installation.")
        return
    if service.steps:
        _confirm(None, options.yes, "the service was not changed")
        service.apply()
        TERMINAL.say(f"Installed CallFS {__version__}.")
    if options.install_only and not systemd.read_unit(systemd.SERVICE).is_running:
        TERMINAL.say("The service is stopped. To start it, run 'systemctl start callfs'.")


def _configure(options: Options) -> None:
    installation, prompter = inspect(config_path()), Prompter(options.yes, options.dry_run)
    if installation.is_cluster:
        options.check_for_cluster()
    if options.restore is not None:
        _restore(options, installation, prompter)
        return
    if exists(installation.restore_record):
        raise CommandFailed(
            "a restore is unfinished; run it again with --restore, and add any other options there. To give it up, "
            f"delete {installation.restore_record}"
        )
    if options.promote:
        _promote(options, installation, prompter)
        return
    if installation.config.server.trial:
        options.check_for_trial()
        options = replace(options, no_backup=True)
    answers = Interview(options, installation, prompter).answers()
    plan = Plan(installation, answers, TERMINAL)
    _show([step.text for step in plan.steps], plan.warnings(), options.dry_run)
    if options.dry_run:
        return
    if plan.steps:
        _confirm(plan.config.server if plan.needs_certificate else None, options.yes)
        plan.apply()
    _finish(installation, answers, plan, prompter)


def _restore(options: Options, installation: Installation, prompter: Prompter) -> None:
    with tempfile.TemporaryDirectory(prefix="callfs-setup-", dir="/run") as scratch:
        restore = RestorePlan(options, installation, prompter, Path(scratch), TERMINAL)
        warnings = list(restore.warnings())
        _show([*(step.text for step in restore.steps), *restore.outlook()], warnings, options.dry_run)
        if options.dry_run:
            return
        _confirm(None, options.yes)
        restore.apply()
    installation, answers = inspect(config_path()), replace(restore.answers, expects_damage=not restore.is_complete)
    plan = Plan(installation, answers, TERMINAL)
    _show([step.text for step in plan.steps], [each for each in plan.warnings() if each not in warnings], False)
    if answers.host and plan.needs_certificate:
        _confirm(plan.config.server, options.yes, "the data is restored; to start the server, run this again")
    plan.apply()
    _finish(installation, answers, plan, prompter)
    if not restore.is_complete:
        raise CommandFailed(
            "the server is running, but the restore found the problems that are listed above. To take lost content "
            "from other backups, run 'callfs repair DIR'"
        )


def _promote(options: Options, installation: Installation, prompter: Prompter) -> None:
    answers = promotion_answers(Interview(options, installation, prompter), installation)
    if options.no_offsite:
        answers = replace(answers, repository=None)
    handover, plan = list(handover_steps(answers, installation.account)), Plan(installation, answers, TERMINAL)
    warnings = [*promotion_warnings(installation, answers), *plan.warnings()]
    _show([step.text for step in (*handover, *plan.steps)], warnings, options.dry_run)
    if options.dry_run:
        return
    _confirm(plan.config.server if plan.needs_certificate else None, options.yes)
    for step in handover:
        step.run()
    plan.apply()
    _finish(installation, answers, plan, prompter)


def _show(steps: list[str], warnings: Iterable[str], is_dry_run: bool) -> None:
    TERMINAL.say("Changes:" if steps else "Nothing to change.")
    for text in steps:
        for line in f"  {text}".splitlines():
            TERMINAL.say(line)
    for warning in warnings:
        TERMINAL.warn(f"Warning: {warning}.")
    if is_dry_run:
        TERMINAL.say("This was a dry run. Nothing was changed.")


def _confirm(acme: ServerConfig | None, yes: bool, refusal: str = "nothing was changed") -> None:
    """Ask for consent to the changes, and to the terms of the CA if one is about to be used."""
    if not yes and not sys.stdin.isatty():
        raise UsageFailure("there is no terminal to ask on; specify --yes to make these changes")
    if acme is not None and (terms := fetch_terms(acme.acme_directory_url, acme.acme_ca_file)):
        TERMINAL.say(f"Using this CA accepts its terms of service: {terms}")
    if not yes and not click.confirm("Continue?", err=True):
        raise CommandFailed(refusal)


def _finish(installation: Installation, answers: Answers, plan: Plan, prompter: Prompter) -> None:
    if not installation.is_cluster:
        require_writable(plan.config)
    prompter.forget()
    installation.restore_record.unlink(missing_ok=True)
    if not plan.config.server.trial:
        installation.trial_record.unlink(missing_ok=True)
    if not (installation.is_cluster or plan.config.server.trial) and name_leads_elsewhere(plan.config):
        TERMINAL.warn(
            f"Warning: from this machine, {plan.config.external_url} leads to another server. Unless that is your "
            "proxy or router, check the name and its DNS record before anyone signs in there."
        )
    if not installation.is_cluster and (advice := firewall.warning(plan.config)):
        TERMINAL.warn(f"Warning: {advice}.")
    for line in ("", *summary(installation, answers, plan), ""):
        TERMINAL.say(line)
    installation.run("status")  # it may ask for a backup or another disk, which is no failure of the setup
    has_receiver = answers.services.get(URLS) or answers.services.get(HEARTBEAT)
    if has_receiver and not plan.config.server.trial and installation.run("status", "--test-notification") != 0:
        raise CommandFailed(
            "the server is running, but the test of the notifications failed; correct the URL with --notify-file "
            "or --heartbeat-file"
        )
