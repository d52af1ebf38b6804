"""``callfs serve``: starts a node in a directory, with no prior setup."""

from __future__ import annotations

import errno
import os
import shlex
import socket
import ssl
import subprocess  # nosec B404
import sys
import threading
import time
from pathlib import Path

import click

from callfs.cli.config import initial_configuration, new_key, write_new
from callfs.cli.files.common import printable
from callfs.cli.files.failures import FAILURE_STATUS, report_failures
from callfs.cli.importing.directory import DirectorySource
from callfs.cli.importing.overlap import check_directory
from callfs.cli.importing.source import is_local
from callfs.cli.options import USAGE_STATUS, config_path, load_configuration
from callfs.cli.server import run_server
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.config.addresses import addresses_conflict, default_base_url, parse_host_port
from callfs.config.schema import Config

_STARTUP_TIMEOUT_SECONDS = 30
_S3_ADDRESS = "127.0.0.1:9000"


@click.command()
@click.option("--listen", metavar="ADDRESS", help="Listen address for this run, such as :8080 for all interfaces.")
@click.option(
    "--import", "source", metavar="SOURCE", help="Copy a directory, s3:// prefix or server into the node."
)
@click.argument("folder", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
def serve(folder: Path, listen: str | None, source: str | None) -> None:
    """
    Start a server that keeps its configuration and data in DIR.

    DIR must be new, empty, or created by an earlier `callfs serve` or `callfs config init`. CallFS stores files in
    its own layout. To try it with existing files, add --import SOURCE, which copies them to / as `callfs import`
    does and leaves the originals untouched. Once the node is ready, a working curl command and the settings for S3
    clients are printed. Unless s3.listen_addr is set, the S3 API listens on 127.0.0.1:9000.

    Exit status: the same as for callfs server, or that of the import if it failed or did not finish.
    """
    if config_path() is not None:
        raise click.UsageError(
            "`callfs serve` always uses config.yaml in DIR; to use -c, run `callfs server` instead"
        )
    path = folder / "config.yaml"
    if source is not None:
        _check_source(source, folder)
    if listen is not None:
        os.environ["CALLFS_SERVER__LISTEN_ADDR"] = listen
    if sys.stdout.isatty():
        os.environ.setdefault("CALLFS_LOG__FORMAT", "console")
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not path.exists():
            _check_empty(folder)
            write_new(path, initial_configuration(Path("data"), new_key))
            (folder / "data").mkdir(mode=0o700, exist_ok=True)
    except OSError as error:
        click.echo(f"callfs serve: {error.filename or path}: {error.strerror}", err=True)
        sys.exit(1)
    loaded = load_configuration(path, warn=False)
    config: Config = loaded.config
    if _is_in_use(config.server.listen_addr):
        click.echo(
            f"callfs serve: {config.server.listen_addr} is already in use; stop the other process or choose "
            "another address with --listen, for example `callfs serve --listen 127.0.0.1:8444 "
            f"{shlex.quote(str(folder))}`",
            err=True,
        )
        sys.exit(1)
    if config.metrics.listen_addr and _is_in_use(config.metrics.listen_addr):
        # Prometheus or a second node may be using this port, and a quick test does not need it.
        click.echo(
            f"{config.metrics.listen_addr} is already in use; metrics are available only at /metrics, with an API "
            "key.",
            err=True,
        )
        os.environ["CALLFS_METRICS__LISTEN_ADDR"] = ""
    s3_address = _choose_s3_address(config, "s3.listen_addr" in loaded.sources)
    os.environ["CALLFS_S3__LISTEN_ADDR"] = s3_address
    import_status = 0 if source is None else FAILURE_STATUS

    def on_started() -> None:
        nonlocal import_status
        user, keys = next(iter(config.auth.keys_by_user().items()))
        if _wait_until_ready(config, keys[0].reveal()):
            _announce(config, s3_address, user, keys[0].reveal())
        if source is not None:  # the node may be ready even if its external URL is unreachable from here
            import_status = _import(source, path, user)

    status = run_server(path, on_start=threading.Thread(target=on_started, daemon=True).start)
    if import_status and not status:
        click.echo("callfs serve: the import was interrupted or reported errors; see its messages above", err=True)
    sys.exit(status or import_status)


def _check_source(source: str, folder: Path) -> None:
    """Exit before anything is created if the source is invalid or unreadable."""
    with report_failures("serve"):
        if is_local(source):
            check_directory(source, [folder])
            DirectorySource(source).root()


def _import(source: str, config_file: Path, owner: str) -> int:
    """Run the import in a process of its own, so that the daemon never reads the source. Return its exit status."""
    click.echo(f"\nImporting {printable(source)}. The node already serves the files that have arrived.\n", err=True)
    arguments = ["import", "--config", str(config_file), "--owner", owner, "--", source, "/"]
    # -P keeps modules in the working directory, which may be the source, from being imported.
    command = [sys.executable, "-P", "-m", "callfs", *arguments]
    status = subprocess.call(command, stdout=sys.stderr)  # nosec B603  # this program, without a shell
    return status if status >= 0 else FAILURE_STATUS


def _choose_s3_address(config: Config, is_configured: bool) -> str:
    """Return the address of the S3 API, or an empty string if it is disabled or the address is in use."""
    address = (config.s3.listen_addr or "") if is_configured else _S3_ADDRESS
    others = (config.server.listen_addr, config.metrics.listen_addr or "")
    if address and (_is_in_use(address) or any(addresses_conflict(address, other) for other in others)):
        click.echo(
            f"{address} is already in use; starting without the S3 API. To enable it, set s3.listen_addr to "
            "another address.",
            err=True,
        )
        return ""
    return address


def _check_empty(folder: Path) -> None:
    """Exit if a directory without a configuration has entries and is not that of an earlier node."""
    data = folder / "data"
    ignored = {"lost+found", "data"} if data.is_dir() and not os.listdir(data) else {"lost+found"}
    if set(os.listdir(folder)) - ignored and not (data / "callfs.sqlite3").exists():
        click.echo(
            f"callfs serve: {folder} is not empty and has no config.yaml. CallFS stores files in its own layout "
            "and cannot serve existing ones in place. Start it in a new directory, and import a copy of them:\n\n"
            f"    callfs serve NEW_DIR --import {shlex.quote(str(folder))}",
            err=True,
        )
        sys.exit(USAGE_STATUS)


def _is_in_use(address: str) -> bool:
    """Return whether another program is listening on the address. Startup reports any other problem with it."""
    endpoint = parse_host_port(address)
    if endpoint is None:
        return False
    family = socket.AF_INET6 if ":" in endpoint.host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((endpoint.host, endpoint.port))
        except OSError as error:
            return error.errno == errno.EADDRINUSE
    return False


def _wait_until_ready(config: Config, key: str) -> bool:
    """Return whether the example command succeeds in time. Another daemon at this address would reject the key."""
    tls = ssl.create_default_context()
    deadline = time.monotonic() + _STARTUP_TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        try:
            DaemonClient(config.external_url, key, 1.0, tls).get("/v1/directories/")
            return True
        except DaemonFailure:
            time.sleep(0.1)
    return False


def _announce(config: Config, s3_address: str, user: str, key: str) -> None:
    url = f"{config.external_url}/v1/directories/"
    click.echo(f"\nCallFS is running. Try:\n\n    curl -H 'Authorization: Bearer {key}' {url}\n", err=True)
    if config.server.page:
        click.echo(f"Web UI: {config.external_url}/ (sign in with the key {key})\n", err=True)
    if s3_address:
        click.echo(_s3_settings(config, s3_address, user, key), err=True)


def _s3_settings(config: Config, address: str, user: str, key: str) -> str:
    """Return the shell commands that configure the AWS CLI and the AWS SDKs for this node."""
    endpoint = shlex.quote(default_base_url(address, "https" if config.tls else "http"))
    return (
        "S3 API:\n\n"
        f"    export AWS_ENDPOINT_URL={endpoint} AWS_DEFAULT_REGION={config.s3.region}\n"
        f"    export AWS_ACCESS_KEY_ID={user} AWS_SECRET_ACCESS_KEY={shlex.quote(key)}\n"
        f"    aws --endpoint-url {endpoint} s3 mb s3://my-bucket\n"
    )
