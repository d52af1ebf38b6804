"""Examines the running node through its listener on this machine."""

import json
import re
import socket
import ssl
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

from callfs.cli.connect import administrator_connections
from callfs.client.connections import Request
from callfs.config.addresses import HostPort, default_base_url
from callfs.config.schema import Config
from callfs.migrations.config import convert_encoding

VERIFIABLE_KEYS = frozenset({"server.cert_file", "server.key_file"})
"""The reloadable settings whose effect :func:`is_in_effect` can see."""

_HANDSHAKE_SECONDS = 5.0
_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


def local_address(config: Config) -> HostPort:
    """Return the address at which this machine reaches the node."""
    return _address_of(default_base_url(config.server.listen_addr, "https"))


def _address_of(url: str) -> HostPort:
    parts = urlsplit(url)
    return HostPort(parts.hostname or "", parts.port or 443)


def read_certificates(path: Path) -> list[bytes]:
    """Return the certificates in a PEM file, without any key that it also contains."""
    return _CERTIFICATE.findall(convert_encoding(path.read_bytes()))


def is_in_effect(config: Config) -> bool:
    """
    Return whether the node uses a configuration, as far as its URL and its certificate show.

    :raises CallFSError: the node does not respond.
    """
    with closing(administrator_connections(config)) as pool:
        response = pool.send(Request(method="GET", target="/v1/endpoints"))
        body = response.read()
    if response.status != 200 or json.loads(body).get("url") != config.external_url:
        return False
    if not config.tls or config.server.cert_file is None:
        return True
    # The connection above also accepts an earlier certificate from the same CA.
    configured = [ssl.PEM_cert_to_DER_cert(each.decode()) for each in read_certificates(config.server.cert_file)]
    return _presented_certificate(local_address(config), config) in configured


def name_leads_elsewhere(config: Config) -> bool:
    """
    Return whether another server responds at the node's URL. This sends only a TLS handshake.

    No response proves nothing, because many routers do not forward from the inside to their own public address.
    """
    if not config.tls:
        return False  # a proxy is expected there
    public = _presented_certificate(_address_of(config.external_url), config)
    return public is not None and public != _presented_certificate(local_address(config), config)


def _presented_certificate(address: HostPort, config: Config) -> bytes | None:
    """Return a server's certificate for the node's name, ``b""`` if it has none, or ``None`` if it is silent."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # the caller compares the certificate
    try:
        with (
            socket.create_connection((address.host, address.port), _HANDSHAKE_SECONDS) as connection,
            context.wrap_socket(connection, server_hostname=urlsplit(config.external_url).hostname) as tls,
        ):
            return tls.getpeercert(binary_form=True)
    except ssl.SSLError:
        return b""
    except OSError:
        return None
