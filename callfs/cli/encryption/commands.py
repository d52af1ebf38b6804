"""The commands of ``callfs encryption``."""

import os
import secrets
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from callfs.cli.connect import connect, run_or_exit, url_option
from callfs.cli.encryption import activation, report
from callfs.cli.encryption.nodes import ROUTES, ask_nodes
from callfs.cli.encryption.rewriting import Rewrite, check_backup_room
from callfs.cli.json_report import json_report, record
from callfs.cli.node import BATCH_TIMEOUT_SECONDS
from callfs.cli.options import USAGE_STATUS, config_option, config_path, exit_if_invalid, load_configuration
from callfs.cli.output import size_text, table
from callfs.cli.quantities import Duration
from callfs.cli.verbs import VerbGroup
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.config.loader import load
from callfs.config.schema import Config
from callfs.config.sources import ConfigurationError
from callfs.encryption.key_file import add_key
from callfs.errors import KeysUnusable
from callfs.jobs.health.last_backup import read_backups
from callfs.runtime.disk_check import DiskNotMounted, require_disk
from callfs.runtime.quantities import count_text


@click.group(cls=VerbGroup)
@config_option
def encryption() -> None:
    """
    Encrypt the content on the disks, in the bucket and in backups.

    Create a key file with keygen, set encryption.key_file on every node, then run enable and rewrite. The nodes
    keep serving. Content cannot be recovered without the key file.
    """


def _run(name: str, job: Callable[[], None]) -> None:
    try:
        run_or_exit(f"encryption {name}", job)
    except (KeysUnusable, DiskNotMounted) as error:
        click.echo(f"callfs encryption {name}: {error}", err=True)
        sys.exit(USAGE_STATUS)


@encryption.command()
@click.argument("file", type=click.Path(path_type=Path))
@config_option
@json_report()
def keygen(file: Path) -> None:
    """
    Create the key file FILE, or add a key to it. Existing keys are never changed.

    Exit status: 0 on success, 2 if FILE cannot be written, is not a key file, or is this node's key file and lacks
    a key that the store needs.
    """

    def job() -> None:
        with exit_if_invalid() if config_path() else suppress(ConfigurationError):  # it needs no configuration
            activation.require_all_keys(load(config_path(), os.environ, Path.cwd()).config, file)
        require_disk(file)
        key = add_key(file, secrets.token_bytes)
        record(key=key.number, fingerprint=key.fingerprint)
        named = f"key {key.number} (fingerprint {key.fingerprint})"
        done = f"Added {named} to {file}" if key.number > 1 else f"Created the new key file {file}, with {named}"
        click.echo(f"{done}. It is not in use yet.")
        click.echo("1. Save a new copy on another disk or machine. Content cannot be recovered without the file.")
        click.echo(
            "2. Give every node this file. If encryption.key_file is not set yet, set it and reload the node."
        )
        click.echo("3. Run: callfs encryption enable --saved-copy COPY")

    _run("keygen", job)


@encryption.command()
@config_option
@url_option
@click.option(
    "--saved-copy",
    type=click.Path(path_type=Path),
    metavar="PATH",
    required=True,
    help="A separate copy of the key file, which must have every key.",
)
@click.option(
    "--except-disks",
    is_flag=True,
    help="Encrypt only the bucket and backups, as for disks under LUKS. Repeat it when you rotate the key.",
)
@json_report()
def enable(url: str | None, saved_copy: Path, except_disks: bool) -> None:
    """
    Encrypt new content with the newest key. Repeat this after keygen to rotate the key.

    All registered nodes must be running, with the same key file. Existing content changes only with rewrite. From
    now on the nodes need the key file to start, and versions without encryption refuse the store.

    A backup that is running may fail, and must then be repeated.

    Exit status: 0 on success, 1 on failure, 2 on a usage or configuration error or if a key is missing or wrong.
    """
    config: Config = load_configuration(config_path()).config

    def job() -> None:
        client = connect(config, url)
        before = client.get(ROUTES)
        record(key=activation.enable(config, client, saved_copy, except_disks))
        click.echo(report.state_line(client.get(ROUTES)))
        _warn_of_place(config, saved_copy)
        if before["active"] and before["except_disks"] != except_disks:
            effect, undo = ("decrypts", "without") if except_disks else ("also encrypts", "with")
            advice = f"If you did not intend that, repeat this command {undo} --except-disks"
            click.echo(f"Warning: a rewrite now {effect} the disks. {advice}.", err=True)
        click.echo("To convert existing content, run: callfs encryption rewrite")

    _run("enable", job)


def _warn_of_place(config: Config, saved_copy: Path) -> None:
    assert config.encryption.key_file is not None
    newest = max(read_backups(config), key=lambda each: each.at, default=None)
    backups = None if newest is None else Path(newest.destination).parent
    data = list(config.data_paths())
    for warning in activation.saved_copy_warnings(saved_copy.resolve(), config.encryption.key_file, data, backups):
        click.echo(f"Warning: {warning}.", err=True)


@encryption.command()
@config_option
@url_option
@json_report()
def disable(url: str | None) -> None:
    """
    Store new content and backups as plaintext. Existing content changes only with rewrite.

    The nodes still need the key file to start. An S3 bucket with default encryption refuses all writes until that
    setting is deleted.

    Exit status: 0 on success, 1 on failure, 2 on a usage or configuration error.
    """
    config: Config = load_configuration(config_path()).config

    def job() -> None:
        client = connect(config, url)
        activation.disable(config, client)
        click.echo(report.state_line(state := client.get(ROUTES)))
        if state["fingerprints"]:
            click.echo("Keep the key file. To decrypt existing content, run: callfs encryption rewrite")
            click.echo("An S3 bucket with default encryption now refuses writes, until that setting is deleted.")

    _run("disable", job)


@encryption.command()
@config_option
@url_option
@click.option(
    "--keep-old",
    type=Duration("0", "10y", is_long=True),
    default="30d",
    show_default=True,
    help="How long the objects that this run replaces stay in the bucket, for the backups that refer to them. "
    "0 also deletes those that earlier runs kept.",
)
@click.option("--force", is_flag=True, help="Rewrite even if the next backup would not fit on its disk.")
@json_report("failed")
def rewrite(url: str | None, keep_old: int, force: bool) -> None:
    """
    Convert existing content, including the history, to the key for new content, or to plaintext after disable.

    Files remain readable and writable throughout. If the command is interrupted, run it again to resume. It skips
    files that are damaged, and those whose second copy would not fit without purging the history.

    Exit status: 0 if no file needs rewriting any more, 1 on failure or if some do (they are listed) or unreferenced
    blobs remain unconverted, 2 on a usage or configuration error.
    """
    config: Config = load_configuration(config_path()).config

    def job() -> None:
        client = connect(config, url, BATCH_TIMEOUT_SECONDS)
        if not (state := client.get(ROUTES))["fingerprints"]:
            raise DaemonFailure("encryption has never been enabled; run callfs encryption enable first")
        click.echo(report.state_line(state))
        if not force:
            check_backup_room(config, client)
        run = Rewrite(config, client, keep_old)
        try:
            run.run()
        except DaemonFailure as failure:
            advice = "The last batch is not counted. Run the rewrite again to resume"
            raise DaemonFailure(f"{str(failure).rstrip('.')}. {advice}") from failure
        finally:
            failed = [{"path": path, "reason": reason} for path, reason in run.failed.items()]
            record(files=run.files, bytes=run.bytes, failed=failed)
            click.echo(f"Rewrote {count_text(run.files, 'file')} ({size_text(run.bytes)}).")
            for line in table(("SKIPPED", "REASON"), list(run.failed.items())) if run.failed else ():
                click.echo(line)
        if run.files:
            click.echo("Make a new backup, which takes the full size. Earlier backups are unchanged.")
            if not keep_old and config.backend.s3_bucket_name is not None:
                click.echo("Earlier backups that omit the bucket can no longer restore its files.")
        _report_remainder(config, client, state, "fix the problems listed above, and run the rewrite again")

    _run("rewrite", job)


@encryption.command()
@config_option
@url_option
@json_report()
def status(url: str | None) -> None:
    """
    Show the key for new content, and how much content each key encrypts.

    Exit status: 0 if no file needs rewriting, 1 on failure or if some do or unreferenced blobs remain unconverted,
    2 on a usage or configuration error.
    """
    config: Config = load_configuration(config_path()).config

    def job() -> None:
        client = connect(config, url, BATCH_TIMEOUT_SECONDS)
        state = client.get(ROUTES)
        record(**{name: state[name] for name in ("active", "except_disks", "fingerprints")})
        click.echo(report.state_line(state))
        _report_remainder(config, client, state, "run callfs encryption rewrite")

    _run("status", job)


def _report_remainder(config: Config, client: DaemonClient, state: dict[str, Any], next_step: str) -> None:
    """Print the content under each key, and fail if any of it needs rewriting or could not be checked."""
    usage = report.count_usage(client)
    leftovers, unchecked = report.count_leftovers(config, client)
    key_files, errors = ask_nodes(config, client, "keys", {}) if state["fingerprints"] else ({}, {})
    unchecked |= {f"node {name}": str(error) for name, error in errors.items()}
    record(usage=usage, leftovers=leftovers, unchecked=unchecked)
    newest = max((int(number) for each in key_files.values() for number in each["fingerprints"]), default=0)
    if 0 < state["active"] < newest:
        click.echo(f"The key file has the newer key {newest}. To use it, run: callfs encryption enable")
    for line in (*report.usage_lines(usage), *report.leftover_lines(leftovers)):
        click.echo(line)
    for location, error in unchecked.items():
        click.echo(f"Cannot check {location}: {error}")
    if count := sum(each["blobs"] for each in usage if each["is_outdated"]):
        raise DaemonFailure(f"{count_text(count, 'blob')} still to rewrite; {next_step}")
    if unchecked:
        raise DaemonFailure(f"no file needs rewriting, but {' and '.join(unchecked)} could not be checked")
    # The other leftovers expire, but the orphan sweep may keep these indefinitely.
    if state["active"] and (count := sum(each["orphans"] for each in leftovers)):
        blobs = count_text(count, "unreferenced blob")
        raise DaemonFailure(f"no file needs rewriting, but {blobs} could not be converted; run callfs fsck")
    click.echo("No file needs rewriting.")
