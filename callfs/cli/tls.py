"""``callfs tls``: creates a self-signed certificate for HTTPS."""

import os
import socket
import sys
from collections.abc import Sequence
from pathlib import Path

import click

from callfs.cli.config import write_new
from callfs.cli.options import config_option
from callfs.runtime.certificates import (
    LOOPBACK_NAMES,
    certificate_pem,
    generate_key,
    key_pem,
    self_signed_certificate,
)
from callfs.runtime.disk_check import require_disk
from callfs.runtime.file_status import exists


def self_signed_pair(names: Sequence[str], days: int) -> tuple[str, str]:
    """
    Create a self-signed certificate and its key, both in PEM format.

    :param names: the host names and IP addresses that the certificate covers.
    :param days: the validity period.
    """
    key = generate_key()
    return certificate_pem(self_signed_certificate(key, names, days)), key_pem(key)


def _share_with_daemon(key_file: Path) -> None:
    """
    If running as root, give the key the owner and mode of the adjacent configuration, so the daemon can read it.
    """
    config_file = key_file.with_name("config.yaml")
    if os.geteuid() == 0 and exists(config_file):
        config_stat = config_file.stat()
        os.chown(key_file, config_stat.st_uid, config_stat.st_gid)
        key_file.chmod(config_stat.st_mode & 0o640)


@click.group()
@config_option
def tls() -> None:
    """Create a self-signed certificate for HTTPS."""


@tls.command("self-signed")
@config_option
@click.option(
    "--directory",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path(),
    help="Directory for server.crt and server.key, created if missing. Defaults to the working directory.",
)
@click.option(
    "--name",
    "names",
    multiple=True,
    help="Host name or IP address that clients use. Can be repeated. Defaults to this machine's host name and "
    "loopback addresses.",
)
@click.option(
    "--days", type=click.IntRange(1, 3650), default=365, show_default=True, help="Validity period in days."
)
def self_signed(directory: Path, names: tuple[str, ...], days: int) -> None:
    """
    Create a self-signed certificate and its key.

    Clients must be configured to trust the certificate, for example with curl --cacert server.crt. Existing files
    are never overwritten.
    """
    chosen = names or tuple(dict.fromkeys((socket.gethostname(), *LOOPBACK_NAMES)))
    try:
        certificate, key = self_signed_pair(chosen, days)
    except ValueError as error:
        raise click.UsageError(f"--name must be a host name or an IP address: {error}") from error
    cert_file, key_file = (directory / name for name in ("server.crt", "server.key"))
    try:
        require_disk(directory)
        directory.mkdir(parents=True, exist_ok=True)
        if exists(cert_file):
            raise FileExistsError(0, "", str(cert_file))
        write_new(key_file, key)
        _share_with_daemon(key_file)
        write_new(cert_file, certificate, 0o644)
    except FileExistsError as error:
        click.echo(f"{error.filename} already exists and was left unchanged.", err=True)
        sys.exit(1)
    except OSError as error:
        click.echo(f"{error.filename or directory}: {error.strerror or error}", err=True)
        sys.exit(1)
    click.echo(f"Wrote a certificate for {', '.join(chosen)}. Add this to the configuration:\n")
    click.echo(f"server:\n  cert_file: {cert_file.resolve()}\n  key_file: {key_file.resolve()}")
