"""``callfs healthcheck``: reports whether the local node is ready, for container runtimes and scripts."""

import os
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click
import msgspec

from callfs.cli.connect import local_context, run_or_exit
from callfs.cli.json_report import is_recording, json_report, record
from callfs.cli.options import config_option, config_path
from callfs.cli.quantities import Duration
from callfs.client.connections import ConnectionPool, Request
from callfs.client.daemon import DaemonFailure
from callfs.client.errors import ConnectionFailed
from callfs.config.addresses import default_base_url, tcp_address
from callfs.config.loader import LoadedConfig, load
from callfs.config.schema import Config
from callfs.config.sources import ConfigurationError
from callfs.quick_healthcheck import digest_of, leave_note

_MAX_RESPONSE_BYTES = 64 * 1024


class _Readiness(msgspec.Struct):
    """The response of ``/health/ready``."""

    status: str
    parts: dict[str, dict[str, Any]]


@click.command()
@config_option
@click.option(
    "--timeout",
    type=Duration("1s", "1h"),
    default="15s",
    show_default=True,
    help="How long to wait for the node.",
)
@json_report()
def healthcheck(timeout: int) -> None:
    """
    Check that the node of this configuration is ready to serve requests.

    The command requests /health/ready at server.listen_addr and sends no key. With TLS, it trusts the certificate
    in server.cert_file, or the node's own with server.acme_domains.

    Exit status: 0 if the node is ready. Otherwise the reason is printed and the status is 1, even for a
    configuration error.
    """
    run_or_exit("healthcheck", lambda: _check(timeout))
    click.echo("ready")


def _check(timeout_seconds: int) -> None:
    try:
        loaded = _load()
    except ConfigurationError as error:
        raise DaemonFailure("; ".join(map(str, error.problems))) from error
    readiness = _fetch(loaded.config, timeout_seconds)
    record(status=readiness.status, parts=readiness.parts)
    if readiness.status != "ready":
        reasons = [_describe(name, part) for name, part in readiness.parts.items() if not part.get("ok")]
        raise DaemonFailure(f"the node is not ready: {'; '.join(reasons)}")
    if not is_recording():  # the shortcut prints only text
        with suppress(OSError, ConfigurationError):
            _prepare_shortcut(loaded)


def _load() -> LoadedConfig:
    return load(config_path(), os.environ, Path.cwd())


def _prepare_shortcut(loaded: LoadedConfig) -> None:
    """Let the next check skip the configuration; see :mod:`callfs.quick_healthcheck`."""
    config, files = loaded.config, list(map(str, loaded.inputs))
    digest, url = digest_of(files), urlsplit(default_base_url(config.server.listen_addr, "http"))
    cert_file = str(config.local_cert_file or "") if config.tls else ""
    # A file may have changed before its digest was taken.
    if url.hostname and url.port and config.tls == bool(cert_file) and _load() == loaded:
        leave_note(digest, url.hostname, url.port, cert_file, files)


def _fetch(config: Config, timeout_seconds: int) -> _Readiness:
    address = config.server.listen_addr
    if tcp_address(address) is None:
        raise DaemonFailure(f"server.listen_addr ({address}) has no TCP port; request /health/ready with curl")
    url = default_base_url(address, "https" if config.tls else "http")
    tls = local_context(config) if config.tls else None
    pool = ConnectionPool(url, {}, timeout_seconds, tls)
    body, buffer = b"", memoryview(bytearray(_MAX_RESPONSE_BYTES))
    try:
        with closing(pool), closing(pool.send(Request(method="GET", target="/health/ready"))) as response:
            while len(body) < _MAX_RESPONSE_BYTES and (count := response.readinto(buffer)):
                body += buffer[:count]
        return msgspec.json.decode(body, type=_Readiness)
    except ConnectionFailed as error:
        raise DaemonFailure(f"cannot reach the node at {url}: {error.__cause__ or error}") from error
    except msgspec.DecodeError, UnicodeDecodeError:
        raise DaemonFailure(f"{url} responded with status {response.status} and no readiness report") from None


def _describe(name: str, part: dict[str, Any]) -> str:
    """Return why a component is not ready. The ``backends`` component has one nested state per backend."""
    states = [part, *(each for each in part.values() if isinstance(each, dict) and not each.get("ok"))]
    messages = [str(each["message"]) for each in states if "message" in each]
    default = "no leader" if name == "raft" and part.get("leader") is None else "unavailable"
    return f"{name}: {', '.join(messages) or default}"
