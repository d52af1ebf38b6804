"""``callfs serve``: starts a node in a directory, with no prior setup."""

import errno
import json
import os
import shlex
import socket
import subprocess  # nosec B404
import sys
import threading
import time
from contextlib import closing, suppress
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from urllib.parse import urlsplit

import click

from callfs.cli.config import TEMPORARY_PREFIX, initial_configuration, new_key, write_new
from callfs.cli.options import USAGE_STATUS, config_path, exit_if_invalid, load_configuration
from callfs.cli.server import FAILURE_STATUS, run_server
from callfs.config.addresses import addresses_conflict, default_base_url, parse_host_port
from callfs.config.files import read_value
from callfs.config.loader import check_short_names
from callfs.config.schema import BUCKET, Config
from callfs.config.sources import Origin
from callfs.runtime.disk_check import require_disk
from callfs.runtime.file_status import exists, is_directory
from callfs.runtime.tls_client import client_context
lazy from callfs.cli.files.common import printable
lazy from callfs.cli.files.failures import report_failures
lazy from callfs.cli.importing.directory import DirectorySource
lazy from callfs.cli.importing.overlap import check_directory
lazy from callfs.cli.importing.source import is_local

_STARTUP_TIMEOUT_SECONDS = 30
_S3_ADDRESS = "127.0.0.1:9000"
_ROOT_PASSWORD = "$CALLFS_ROOT_PASSWORD"  # noqa: S105 - the name of the variable


@click.command()
@click.option("--listen", metavar="ADDRESS", help="Listen address for this run, such as :8080 for all interfaces.")
@click.option(
    "--import", "source", metavar="SOURCE", help="Copy a directory, s3:// prefix or server into the node."
)
@click.option(
    "--bucket",
    "buckets",
    metavar="NAME[:public]",
    multiple=True,
    help="Create a bucket unless it exists. With :public, anyone can download from a new bucket, but not list it. "
    "Repeatable; overrides CALLFS_BUCKETS and s3.buckets.",
)
@click.argument("folder", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
def serve(folder: Path, listen: str | None, source: str | None, buckets: tuple[str, ...]) -> None:
    """
    Start a server that keeps its configuration and data in DIR.

    DIR must be new, empty, or created by an earlier `callfs serve` or `callfs config init`. CallFS stores files in
    its own layout. To try it with existing files, add --import SOURCE, which copies them to / as `callfs import`
    does and leaves the originals untouched. Once the node is ready, a working curl command and the settings for S3
    clients are printed. Unless s3.listen_addr is set, the S3 API listens on 127.0.0.1:9000. With a root user or
    buckets, pages on any origin can use presigned URLs and public objects, unless s3.default_cors_origins is set.

    To choose an administrator's credentials, set CALLFS_ROOT_USER and CALLFS_ROOT_PASSWORD (at least 16
    characters), or name a file in CALLFS_ROOT_PASSWORD_FILE. They are the S3 access key ID and secret key, and the
    password is also the user's API key. It is never printed, and works only as long as it is set.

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
    if buckets:
        _set_buckets(buckets)
    try:
        _create_configuration(path)
    except OSError as error:
        click.echo(f"callfs serve: {error.filename or path}: {error.strerror or error}", err=True)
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
        keys = config.auth.keys_by_user()
        user = config.auth.root_user or next(iter(keys))
        key = keys[user][0].reveal()
        if (known_user := _wait_for_user(config, key)) is not None:
            user = known_user  # only the node knows the user of a key in auth.api_keys
            _announce(config, s3_address, user, None if config.auth.root_user else key)
        if source is not None:  # the node may be ready even if its external URL is unreachable from here
            import_status = _import(source, path, user)

    status = run_server(path, on_start=threading.Thread(target=on_started, daemon=True).start)
    if import_status and not status:
        click.echo("callfs serve: the import was interrupted or reported errors; see its messages above", err=True)
    sys.exit(status or import_status)


def _set_buckets(buckets: tuple[str, ...]) -> None:
    """Make the values of ``--bucket`` override every other source of ``s3.buckets``."""
    with exit_if_invalid():
        for bucket in buckets:
            BUCKET.check("--bucket", bucket, Origin("command line", Path.cwd(), read_value))
    for name in [name for name in os.environ if name.startswith(("CALLFS_BUCKETS", "CALLFS_S3__BUCKETS"))]:
        del os.environ[name]
    os.environ["CALLFS_BUCKETS"] = ",".join(buckets)


def _create_configuration(path: Path) -> None:
    """Create the directory and its configuration, unless they exist."""
    folder = path.parent
    if exists(path):
        return
    with exit_if_invalid():
        check_short_names(os.environ, Path.cwd())
    require_disk(folder)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    _check_empty(folder)
    write_new(path, initial_configuration(Path("data"), new_key))
    (folder / "data").mkdir(mode=0o700, exist_ok=True)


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
        if config.s3.buckets or config.auth.root_user:
            # An application depends on the S3 API, and would otherwise talk to the other program.
            click.echo(
                f"callfs serve: {address} is already in use; stop the other process or choose another address for "
                "the S3 API, for example with CALLFS_S3__LISTEN_ADDR=127.0.0.1:9002",
                err=True,
            )
            sys.exit(1)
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
    ignored = {"lost+found", "data"} if is_directory(data) and not os.listdir(data) else {"lost+found"}
    names = {name for name in os.listdir(folder) if not name.startswith(TEMPORARY_PREFIX)}
    if names - ignored and not exists(data / "callfs.sqlite3"):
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


def _wait_for_user(config: Config, key: str) -> str | None:
    """Return the user of a key if the node serves in time. Another daemon at this address would reject the key."""
    url = urlsplit(config.external_url)
    connect = partial(HTTPSConnection, context=client_context()) if url.scheme == "https" else HTTPConnection
    deadline = time.monotonic() + _STARTUP_TIMEOUT_SECONDS
    with closing(connect(url.netloc, timeout=1.0)) as connection:
        while time.monotonic() < deadline:
            with suppress(OSError, HTTPException, ValueError, LookupError, TypeError):
                connection.request("GET", f"{url.path}/v1/me", headers={"Authorization": f"Bearer {key}"})
                response = connection.getresponse()
                body = json.load(response)  # another program may answer with a page
                if response.status == HTTPStatus.OK:
                    return str(body["user"])
            connection.close()
            time.sleep(0.1)
    return None


def _announce(config: Config, s3_address: str, user: str, key: str | None) -> None:
    """Print how to use the node. ``key`` is ``None`` for the root password, which the output must not contain."""
    header = f"'Authorization: Bearer {key}'" if key else f'"Authorization: Bearer {_ROOT_PASSWORD}"'
    click.echo(
        f"\nCallFS is running. Try:\n\n    curl -H {header} {config.external_url}/v1/directories/\n", err=True
    )
    if config.server.page:
        credentials = f"with the key {key}" if key else f"as {user} with the root password"
        click.echo(f"Web UI: {config.external_url}/ (sign in {credentials})\n", err=True)
    if s3_address:
        click.echo(
            _s3_settings(config, s3_address, user, shlex.quote(key) if key else f'"{_ROOT_PASSWORD}"'), err=True
        )


def _s3_settings(config: Config, address: str, user: str, quoted_key: str) -> str:
    """Return the shell commands that configure the AWS CLI and the AWS SDKs for this node."""
    endpoint = shlex.quote(config.s3.external_url or default_base_url(address, "https" if config.tls else "http"))
    return (
        "S3 API:\n\n"
        f"    export AWS_ENDPOINT_URL={endpoint} AWS_DEFAULT_REGION={config.s3.region}\n"
        f"    export AWS_ACCESS_KEY_ID={user} AWS_SECRET_ACCESS_KEY={quoted_key}\n"
        f"    aws --endpoint-url {endpoint} s3 {'ls' if config.s3.buckets else 'mb s3://my-bucket'}\n"
    )
