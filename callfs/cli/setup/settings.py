"""Computes the settings and the history policy for the answers of ``callfs setup``, without I/O."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import ip_network
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from callfs.config.addresses import HostPort, is_secure_url, tcp_address
from callfs.config.schema import Config
from callfs.offline.offsite.repository import Repository
from callfs.runtime.quantities import doubt_about_duration, text_from_seconds

ACME, SELF_SIGNED, FILES, PROXY = "acme", "self-signed", "files", "proxy"
HTTPS_PORT, PROXIED_PORT, SFTP_PORT, S3_PORT = 443, 8443, 2022, 9000
LOOPBACK = "127.0.0.1"


@dataclass(frozen=True, kw_only=True)
class Answers:
    """
    The operator's choices.

    :param host: empty if a restore keeps the address and the certificate that it has found.
    :param certificate: :data:`ACME`, :data:`SELF_SIGNED`, :data:`FILES` or :data:`PROXY`.
    :param files: the certificate and its key, unless ACME provides them.
    :param acme: the ``server.acme_`` settings that were given, by full key.
    :param password: the administrator's password, or ``None`` to leave it as it is.
    :param backup_directory: ``None`` for no backups.
    :param protected_seconds: ``limits.protect_history_for``, or ``None`` to leave it as it is.
    :param keys: the encryption key file and its saved copy, or ``None`` to leave encryption as it is.
    :param services: the settings for notifications, SFTP and S3 that were chosen, by full key.
    :param saves_settings: whether the backups include the settings and the secrets.
    :param recovery_file: the recovery file to write, if any.
    :param drops_recovery_key: whether the store's key replaces that of the recovery file from now on.
    :param repository: the off-site repository, or ``None`` for none.
    :param repository_exists: whether it has been created, or ``None`` if it is saved already and was not examined.
    :param is_restore: whether the store has just been restored.
    :param expects_damage: whether that restore was incomplete. Backups fail while some content is lost.
    """

    host: str = ""
    port: int = 0
    certificate: str = ""
    files: tuple[Path, Path] | None = None
    acme: Mapping[str, Any] = field(default_factory=dict)
    password: str | None = field(default=None, repr=False)
    backup_directory: Path | None = None
    protected_seconds: float | None = None
    keys: tuple[Path, Path] | None = None
    services: Mapping[str, Any] = field(default_factory=dict)
    saves_settings: bool = False
    recovery_file: Path | None = None
    drops_recovery_key: bool = False
    repository: Repository | None = field(default=None, repr=False)
    repository_exists: bool | None = None
    is_restore: bool = False
    expects_damage: bool = False


def present_host(config: Config) -> str | None:
    """Return the host name of a node that has been set up."""
    is_named = config.server.external_url or config.server.acme_domains
    return urlsplit(config.external_url).hostname if is_named else None


def present_port(config: Config) -> int | None:
    """Return the port of a node that already serves HTTPS."""
    address = tcp_address(config.server.listen_addr)
    return address.port if address and config.tls else None


def is_behind_proxy(config: Config) -> bool:
    """Return whether a reverse proxy provides the node's HTTPS."""
    return bool(config.server.trusted_proxies) and not config.tls and config.external_url.startswith("https://")


def is_loopback(address: HostPort) -> bool:
    """Return whether only this machine can reach an address."""
    return is_secure_url(f"http://{address}")


def listen_address(config: Config, host: str, port: int, certificate: str | None = None) -> HostPort:
    """
    Return the address to listen on. A node that was limited to one network interface stays so.

    A loopback address is the initial one of a node without TLS. With TLS it is deliberate, as behind a proxy, so it
    opens only for a new public host name or port, or for a change to ACME.
    """
    address = tcp_address(config.server.listen_addr)
    if certificate == PROXY:
        return HostPort(address.host if address and is_behind_proxy(config) else LOOPBACK, port)
    is_new = (host, port) != (present_host(config), present_port(config)) or (
        certificate == ACME and not config.server.acme_domains
    )
    must_open = not config.tls or (is_new and not is_loopback(HostPort(host, port)))
    return HostPort("" if address is None or (is_loopback(address) and must_open) else address.host, port)


def changed_settings(config: Config, answers: Answers) -> dict[str, Any]:
    """Return the settings that must change, by full key. ``None`` removes a setting."""
    wanted: dict[str, Any] = {}
    if answers.host:
        wanted |= _listener_settings(config, answers)
        if answers.keys is not None:
            wanted["encryption.key_file"] = answers.keys[0]
    wanted |= answers.services
    present, defaults = dict(config.items()), dict(Config().items())
    changed = {key: value for key, value in wanted.items() if value != present[key]}
    if (seconds := answers.protected_seconds) is not None and seconds != config.limits.protect_history_for:
        days, rest = divmod(seconds, 86_400)
        text = f"{days:.0f}d" if days and not rest else text_from_seconds(seconds)
        is_ambiguous = doubt_about_duration(text, is_long=True) is not None  # a new store refuses "6m"
        changed["limits.protect_history_for"] = f"{seconds:.0f}s" if is_ambiguous else text
    if answers.host and answers.certificate != ACME:
        changed |= {
            key: None for key in present if key.startswith("server.acme_") and present[key] != defaults[key]
        }
    return changed


def _listener_settings(config: Config, answers: Answers) -> dict[str, Any]:
    server, host = config.server, answers.host
    cert_file, key_file = answers.files or (None, None)
    wanted: dict[str, Any] = {"server.cert_file": cert_file, "server.key_file": key_file}
    address = listen_address(config, host, answers.port, answers.certificate)
    if address != tcp_address(server.listen_addr):
        wanted["server.listen_addr"] = str(address)
    if answers.certificate == PROXY:
        return wanted | _proxy_settings(config, host)
    # The present URL may have the port of a router that forwards to this one.
    is_url_right = (present_host(config), present_port(config)) == (host, answers.port)
    if not is_url_right or not config.external_url.startswith("https://") or not server.external_url:
        wanted["server.external_url"] = _url(host, answers.port)
    if server.protocol == "http":
        wanted["server.protocol"] = "https"
    if answers.certificate == ACME:
        wanted["server.acme_domains"] = server.acme_domains if host in server.acme_domains else (host,)
        wanted |= answers.acme
    return wanted


def _proxy_settings(config: Config, host: str) -> dict[str, Any]:
    server = config.server
    wanted: dict[str, Any] = {"server.external_url": _url(host, HTTPS_PORT)}
    if is_behind_proxy(config):
        return {} if host == present_host(config) else wanted
    wanted["server.trusted_proxies"] = tuple(dict.fromkeys((*server.trusted_proxies, ip_network(LOOPBACK))))
    wanted["server.enable_quic"] = False
    if server.protocol == "https":
        wanted["server.protocol"] = "http"
    # The S3 API loses TLS too, so only the proxy may reach it.
    if config.s3.listen_addr and (address := tcp_address(config.s3.listen_addr)):
        wanted["s3.listen_addr"] = str(HostPort(LOOPBACK, address.port))
    return wanted


def _url(host: str, port: int) -> str:
    return f"https://{HostPort(host, port)}".removesuffix(f":{HTTPS_PORT}")
