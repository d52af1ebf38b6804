"""Computes the settings and the history policy for the answers of ``callfs setup``, without I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from callfs.config.addresses import HostPort, is_secure_url, tcp_address
from callfs.config.schema import Config

ACME, SELF_SIGNED, FILES = "acme", "self-signed", "files"
HTTPS_PORT = 443
DEFAULT_KEEP_SECONDS = 7 * 86_400


@dataclass(frozen=True, kw_only=True)
class Answers:
    """
    The operator's choices.

    :param certificate: :data:`ACME`, :data:`SELF_SIGNED` or :data:`FILES`.
    :param files: the certificate and its key, unless ACME provides them.
    :param acme: the ``server.acme_`` settings that were given, by full key.
    :param password: the administrator's password, or ``None`` to leave it as it is.
    :param backup_directory: ``None`` for no backups.
    :param sharing: the root's sharing policy, or ``None`` to leave it as it is.
    :param keys: the encryption key file and its saved copy, or ``None`` to leave encryption as it is.
    """

    host: str
    port: int
    certificate: str
    files: tuple[Path, Path] | None = None
    acme: Mapping[str, Any] = field(default_factory=dict)
    password: str | None = field(default=None, repr=False)
    backup_directory: Path | None = None
    sharing: str | None = None
    keys: tuple[Path, Path] | None = None


def present_host(config: Config) -> str | None:
    """Return the host name of a node that has been set up."""
    is_named = config.server.external_url or config.server.acme_domains
    return urlsplit(config.external_url).hostname if is_named else None


def present_port(config: Config) -> int | None:
    """Return the port of a node that already serves HTTPS."""
    address = tcp_address(config.server.listen_addr)
    return address.port if address and config.tls else None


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
    is_new = (host, port) != (present_host(config), present_port(config)) or (
        certificate == ACME and not config.server.acme_domains
    )
    must_open = not config.tls or (is_new and not is_loopback(HostPort(host, port)))
    return HostPort("" if address is None or (is_loopback(address) and must_open) else address.host, port)


def changed_settings(config: Config, answers: Answers) -> dict[str, Any]:
    """Return the settings that must change, by full key. ``None`` removes a setting."""
    server, host = config.server, answers.host
    cert_file, key_file = answers.files or (None, None)
    wanted: dict[str, Any] = {"server.cert_file": cert_file, "server.key_file": key_file}
    address = listen_address(config, host, answers.port, answers.certificate)
    if address != tcp_address(server.listen_addr):
        wanted["server.listen_addr"] = str(address)
    # The present URL may have the port of a router that forwards to this one.
    is_url_right = (present_host(config), present_port(config)) == (host, answers.port)
    if not is_url_right or not config.external_url.startswith("https://") or not server.external_url:
        wanted["server.external_url"] = f"https://{HostPort(host, answers.port)}".removesuffix(f":{HTTPS_PORT}")
    if server.protocol == "http":
        wanted["server.protocol"] = "https"
    if answers.certificate == ACME:
        wanted["server.acme_domains"] = server.acme_domains if host in server.acme_domains else (host,)
        wanted |= answers.acme
    if answers.keys is not None:
        wanted["encryption.key_file"] = answers.keys[0]
    wanted |= {"auth.restrict_new_users": True, "limits.protect_fresh_history": True}
    present, defaults = dict(config.items()), dict(Config().items())
    changed = {key: value for key, value in wanted.items() if value != present[key]}
    if answers.certificate != ACME:
        changed |= {
            key: None for key in present if key.startswith("server.acme_") and present[key] != defaults[key]
        }
    return changed


def changed_history(history: Mapping[str, int | bool], max_keep_seconds: float) -> dict[str, int | bool]:
    """Return the fields that make a history policy keep overwritten files. An existing period stays."""
    changed: dict[str, int | bool] = {} if history.get("overwrites") else {"overwrites": True}
    if not history.get("keep") and (keep := int(min(DEFAULT_KEEP_SECONDS, max_keep_seconds))):
        changed["keep"] = keep
    return changed
