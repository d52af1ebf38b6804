"""``callfs setup``: its options, and the order of its work."""

from __future__ import annotations

import fcntl
import os
import signal
import subprocess  # nosec B404
import sys
from collections.abc import Iterator
from typing import Any, NoReturn

import click

from callfs.cli.files.failures import EXPECTED_ERRORS, FAILURE_STATUS, USAGE_ERRORS, USAGE_STATUS, UsageFailure
from callfs.cli.options import config_option, config_path, exit_if_invalid
from callfs.cli.setup.backups import has_backup
from callfs.cli.setup.checks import fetch_terms
from callfs.cli.setup.installation import Installation, inspect, service_environment
from callfs.cli.setup.listener import name_leads_elsewhere
from callfs.cli.setup.plan import SIGNALS, Plan
from callfs.cli.setup.questions import Interview, Options
from callfs.cli.setup.settings import ACME, FILES, SELF_SIGNED, Answers
from callfs.cli.setup.systemd import BACKUP, read_unit
from callfs.cli.store_job import TERMINAL, format_error
from callfs.client.servers import DEFAULT_NAME
from callfs.errors import KeysUnusable
from callfs.offline.reporting import CommandFailed

_LOCK = "/run/callfs-setup.lock"


@click.command()
@config_option
@click.option("--host", metavar="NAME", help="Host name under which people reach the server.")
@click.option("--port", type=click.IntRange(1, 65535), help="Port for HTTPS. Defaults to the present one, or 443.")
@click.option(
    "--certificate",
    type=click.Choice([ACME, SELF_SIGNED, FILES]),
    help="Get the certificate automatically from Let's Encrypt or another ACME CA, create it, or use your own.",
)
@click.option("--cert-file", metavar="FILE", help="Your certificate, followed by any intermediate certificates.")
@click.option("--key-file", metavar="FILE", help="The key of your certificate, without a passphrase.")
@click.option("--email", metavar="ADDRESS", help="Contact address for the CA, or none.")
@click.option("--acme-directory", metavar="URL", help="Directory URL of another CA than Let's Encrypt.")
@click.option("--acme-ca-file", metavar="FILE", help="Certificates to trust for the connection to that CA.")
@click.option("--password-file", metavar="PATH", help="File with the administrator's password, or - for stdin.")
@click.option("--backup-dir", metavar="DIR", help="Directory for nightly backups, on another disk.")
@click.option("--no-backup", is_flag=True, help="Make no nightly backups.")
@click.option(
    "--sharing",
    type=click.Choice(["explicit", "modes"]),
    help="With explicit (recommended), local modes and SFTP's chmod neither share nor make anything private.",
)
@click.option("--encrypt", is_flag=True, help="Encrypt new and existing files, and the backups.")
@click.option(
    "--saved-copy",
    metavar="FILE",
    help="Where to save a copy of the encryption key file, away from the data and the backups. Implies --encrypt.",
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
    Set up the installed service for other people: HTTPS, the administrator's password and nightly backups.

    Run the command as root. It asks for the answers that no option gives, and shows its changes before it makes
    them. It also restricts new users to their own and shared directories, keeps versions of overwritten files, and
    saves the administrator's login. Explicit sharing and encryption are off unless you choose them.

    Run it again to change an answer. Keys, data and other settings are kept, and encryption is never disabled. If
    the service does not start or the CA refuses, the previous configuration is restored.

    Exit status: 0 on success, 1 on failure, 2 on a wrong or missing answer or key, or a configuration error.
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
    except (CommandFailed, *EXPECTED_ERRORS) as error:
        _fail(format_error(error), error, USAGE_STATUS if isinstance(error, USAGE_ERRORS) else FAILURE_STATUS)


def _fail(text: str, error: BaseException, status: int) -> NoReturn:
    for line in (f"callfs setup: {text}", *getattr(error, "__notes__", ())):
        TERMINAL.warn(line)
    sys.exit(status)


def _set_up(options: Options) -> None:
    options.implied_certificate()
    if os.geteuid() != 0:
        raise CommandFailed("the command changes the system's service, so it needs root; run 'sudo callfs setup'")
    try:
        fcntl.flock(os.open(_LOCK, os.O_RDONLY | os.O_CREAT, 0o600), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise CommandFailed("another 'callfs setup' is running; wait for it to finish") from None
    installation = inspect(config_path())
    answers = Interview(options, installation).answers()
    plan = Plan(installation, answers, TERMINAL)
    TERMINAL.say("Changes:" if plan.steps else "Nothing to change.")
    for step in plan.steps:
        for line in f"  {step.text}".splitlines():
            TERMINAL.say(line)
    for warning in plan.warnings():
        TERMINAL.warn(f"Warning: {warning}.")
    if options.dry_run:
        TERMINAL.say("This was a dry run. Nothing was changed.")
        return
    if plan.steps:
        _confirm(plan, options.yes)
        plan.apply()
    if name_leads_elsewhere(plan.config):
        TERMINAL.warn(
            f"Warning: from this machine, {plan.config.external_url} leads to another server. Unless that is your "
            "proxy or router, check the name and its DNS record before anyone signs in there."
        )
    click.echo()
    for line in _summary(installation, answers, plan):
        TERMINAL.say(line)
    click.echo()
    # The status may ask for a backup or another disk, which is no failure of the setup.
    command = [sys.executable, "-P", "-m", "callfs", "status", "--config", str(installation.config_file)]
    service = installation.service
    subprocess.run(command, env=service_environment(service), cwd=service.directory, check=False)  # nosec B603


def _confirm(plan: Plan, yes: bool) -> None:
    if not yes and not sys.stdin.isatty():
        raise UsageFailure("there is no terminal to ask on; specify --yes to make these changes")
    server = plan.config.server
    if plan.needs_certificate and (terms := fetch_terms(server.acme_directory_url, server.acme_ca_file)):
        TERMINAL.say(f"Using this CA accepts its terms of service: {terms}")
    if not yes and not click.confirm("Continue?", err=True):
        raise CommandFailed("nothing was changed")


def _summary(installation: Installation, answers: Answers, plan: Plan) -> Iterator[str]:
    yield f"CallFS is running at {plan.config.external_url}/. Sign in as {installation.administrator}."
    if answers.certificate == SELF_SIGNED:
        yield f"Devices warn about the certificate until you install {plan.config.server.cert_file} on them."
    if plan.login_name != DEFAULT_NAME:
        yield f"For the administrator's login to this server, use --server {plan.login_name}."
    if answers.keys is not None:
        yield f"Encryption is on. Keep {answers.keys[1]} away from this machine and from the backups."
        yield "Without it or the key file, nobody can recover the files or the backups."
    if answers.backup_directory is None:
        yield "There are no nightly backups. To start them, run 'callfs setup --backup-dir DIR'."
    else:
        yield f"Backups go to {answers.backup_directory} every night."
        if not has_backup(plan.config, answers.backup_directory):
            advice = "See 'journalctl -u callfs-backup'."
            if read_unit(BACKUP).is_running:
                advice = "When the running backup has ended, run 'callfs setup' again."
            yield f"The first backup to {answers.backup_directory} is outstanding. {advice}"
