"""``callfs tls``: creates a certificate for testing."""

from __future__ import annotations

import datetime
import ipaddress
import os
import socket
import sys
from collections.abc import Sequence
from pathlib import Path

import click
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from callfs.cli.config import write_new
from callfs.cli.options import config_option

_LOOPBACK_NAMES = ("localhost", "127.0.0.1", "::1")
_MAX_COMMON_NAME_LENGTH = 64


def self_signed_pair(names: Sequence[str], days: int) -> tuple[str, str]:
    """
    Create a self-signed certificate and its key, both in PEM format.

    :param names: the host names and IP addresses that the certificate covers.
    :param days: the validity period.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, names[0][:_MAX_COMMON_NAME_LENGTH])])
    now = datetime.datetime.now(datetime.UTC)
    usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        # Allow for clock skew.
        .not_valid_before(now - datetime.timedelta(hours=1))
        .not_valid_after(now + datetime.timedelta(days=days))
        .add_extension(x509.SubjectAlternativeName([_general_name(name) for name in names]), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(usage, critical=False)
        .sign(key, hashes.SHA256())
    )
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return certificate.public_bytes(serialization.Encoding.PEM).decode("ascii"), private.decode("ascii")


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


def _share_with_daemon(key_file: Path) -> None:
    """
    If running as root, give the key the owner and mode of the adjacent configuration, so the daemon can read it.
    """
    config_file = key_file.with_name("config.yaml")
    if os.geteuid() == 0 and config_file.exists():
        config_stat = config_file.stat()
        os.chown(key_file, config_stat.st_uid, config_stat.st_gid)
        key_file.chmod(config_stat.st_mode & 0o640)


@click.group()
@config_option
def tls() -> None:
    """Create a certificate for testing."""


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
    chosen = names or tuple(dict.fromkeys((socket.gethostname(), *_LOOPBACK_NAMES)))
    try:
        certificate, key = self_signed_pair(chosen, days)
    except ValueError as error:
        raise click.UsageError(f"--name must be a host name or an IP address: {error}") from error
    cert_file, key_file = (directory / name for name in ("server.crt", "server.key"))
    try:
        directory.mkdir(parents=True, exist_ok=True)
        if cert_file.exists():
            raise FileExistsError(0, "", str(cert_file))
        write_new(key_file, key)
        _share_with_daemon(key_file)
        write_new(cert_file, certificate, 0o644)
    except FileExistsError as error:
        click.echo(f"{error.filename} already exists and was left unchanged.", err=True)
        sys.exit(1)
    except OSError as error:
        click.echo(f"{error.filename or directory}: {error.strerror}", err=True)
        sys.exit(1)
    click.echo(f"Wrote a certificate for {', '.join(chosen)}. Add this to the configuration:\n")
    click.echo(f"server:\n  cert_file: {cert_file.resolve()}\n  key_file: {key_file.resolve()}")
