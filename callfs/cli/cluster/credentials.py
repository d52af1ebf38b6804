"""``callfs cluster token`` and ``callfs cluster renew``: issue join tokens and node certificates."""

import os
import shlex
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
from cryptography import x509

from callfs.cli.cluster.failure import SetupFailed, reporting
from callfs.cli.cluster.node_files import read_certificate, write_like
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.quantities import Duration
from callfs.cli.running_daemon import reload_daemon
from callfs.cluster.join_token import JoinToken, fingerprint
from callfs.config.addresses import is_host
from callfs.config.schema import Config
from callfs.runtime.certificates import CertificateAuthority, certificate_pem, general_name, parse_key
from callfs.runtime.durable_files import replace_durably
from callfs.runtime.quantities import text_from_seconds

TOKEN_VARIABLE = "CALLFS_JOIN_TOKEN"  # noqa: S105 - a variable's name
_MAX_TOKEN_CHARACTERS = 1024


def token_options[F: Callable[..., Any]](function: F) -> F:
    """Add the options ``--expires`` and ``--token-file``."""
    expires = click.option(
        "--expires",
        "--for",
        default="1h",
        show_default=True,
        type=Duration("1s", "30d"),
        help="Lifetime of the join token.",
    )
    token_file = click.option(
        "--token-file",
        metavar="PATH",
        help="Write the token to this private file instead of printing it. With -, `cluster token` prints only "
        "the token.",
    )
    return expires(token_file(function))


def issue_token(config: Config, lifetime_seconds: int, token_file: str | None) -> str:
    """Create a join token, and return the instructions for its use. See :func:`token_options`."""
    secret = config.auth.internal_proxy_secret[0].reveal()
    ca = fingerprint(read_certificate(config.raft.tls_ca_file))
    text = JoinToken.create(secret, int(time.time()) + lifetime_seconds, ca).reveal()
    command = f"callfs cluster join {shlex.quote(config.advertise_url)}"
    if token_file == "-":  # noqa: S105 - a file name
        return text
    if token_file is None:
        command = f"{TOKEN_VARIABLE}={text} {command}"
    else:
        path = Path(token_file)
        replace_durably(path.parent.resolve() / path.name, f"{text}\n".encode())
        command = f"{command} --token-file {shlex.quote(token_file)}"
    keys = ""
    if (key_file := config.encryption.key_file) is not None:
        keys = f" First copy {key_file} to it, with the same owner and mode."
        command = f"{command} --key-file {shlex.quote(str(key_file))}"
    return (
        f"To add a node, run this on it within {text_from_seconds(lifetime_seconds)}. Keep the token secret: it "
        f"gives full access to the cluster.{keys}\n\n    {command}"
    )


def hide_token(token: str) -> None:
    """Restart this process with the value of ``--token`` in its environment, where other users cannot see it."""
    arguments = [
        each.removesuffix(token) if each in (token, f"--token={token}") else each for each in sys.orig_argv
    ]
    if arguments != sys.orig_argv and JoinToken.parse(token) is not None:
        environment = {**os.environ, TOKEN_VARIABLE: token}
        os.execve(sys.executable, [sys.executable, *arguments[1:]], environment)  # noqa: S606 # nosec B606


def read_token(given: str | None, token_file: str | None) -> JoinToken | None:
    """
    Return the token from the options of ``callfs cluster join``, or ``None`` if they have none.

    :raises SetupFailed: the token is malformed.
    """
    if token_file == "-":  # noqa: S105 - a file name
        is_terminal = sys.stdin.isatty()
        given = (
            click.prompt("Join token", hide_input=True) if is_terminal else sys.stdin.read(_MAX_TOKEN_CHARACTERS)
        )
    elif token_file is not None:
        with open(token_file, encoding="ascii", errors="replace") as file:
            given = file.read(_MAX_TOKEN_CHARACTERS)
    if given is None:
        return None
    if (token := JoinToken.parse(given)) is None:
        raise SetupFailed("the join token is malformed or incomplete; copy it again from 'callfs cluster token'")
    return token


def _load_cluster_config() -> Config:
    config: Config = load_configuration(config_path()).config
    if config.raft.tls_ca_key_file is None:
        raise SetupFailed("this node was not set up by 'callfs cluster init' or with a join token")
    return config


@click.command("token")
@config_option
@token_options
def token_command(expires: int, token_file: str | None) -> None:
    """
    Print a join command with a new token. Run this on any member.

    The token admits any number of nodes until it expires.

    Exit status: 0 on success, 1 on failure, 2 on a usage or configuration error.
    """
    with reporting("token"):
        click.echo(issue_token(_load_cluster_config(), expires, token_file))


@click.command("renew")
@config_option
@click.option(
    "--name",
    "names",
    metavar="HOST",
    multiple=True,
    help="Host name or IP address to add to the certificate. Can be repeated.",
)
def renew_command(names: tuple[str, ...]) -> None:
    """
    Renew this node's certificate, and reload the daemon.

    The new certificate is from the cluster's CA, keeps the names of the old one, and is valid for ten years.

    Exit status: 0 on success, 1 on failure, 2 on a usage or configuration error.
    """
    if invalid := [name for name in names if not is_host(name)]:
        raise click.BadParameter(f"{invalid[0]} is not a host name or an IP address", param_hint="--name")
    with reporting("renew"):
        config = _load_cluster_config()
        raft = config.raft
        assert raft.tls_cert_file is not None
        assert raft.tls_key_file is not None
        assert raft.tls_ca_key_file is not None
        try:
            ca = CertificateAuthority(
                read_certificate(raft.tls_ca_file), parse_key(raft.tls_ca_key_file.read_text())
            )
            key = parse_key(raft.tls_key_file.read_text())
            old = read_certificate(raft.tls_cert_file).extensions.get_extension_for_class(
                x509.SubjectAlternativeName
            )
        except (ValueError, x509.ExtensionNotFound) as error:
            raise SetupFailed(f"the keys and certificates in raft.tls_* cannot be used: {error}") from error
        certificate = ca.issue(key, config.raft_node_id, [*old.value, *map(general_name, names)])
        write_like(raft.tls_cert_file, certificate_pem(certificate), raft.tls_cert_file)
        click.echo(f"Wrote {raft.tls_cert_file}, which is valid until {certificate.not_valid_after_utc.date()}.")
        click.echo(reload_daemon(config))
