"""Opening and advertising of the HTTP/3 port."""

from __future__ import annotations

from typing import Any, Protocol
from urllib.parse import urlsplit

from twisted.internet.interfaces import IListeningPort
from twisted.logger import Logger

from callfs.config.addresses import parse_host_port
from callfs.config.rules import worker_count
from callfs.config.schema import Config
from callfs.daemon.listen import listen_for_datagrams
from callfs.daemon.tls.certificates import Certificates
from callfs.daemon.workers.processes import ProcessModel
from callfs.runtime.cores import usable_cores
from callfs.web.server.site import CallFSSite

_KEY = "server.quic_listen_addr"
_DEFAULT_PORT = 443
_log = Logger()


class ServedNode(Protocol):
    """The parts of :class:`callfs.daemon.node.Node` that HTTP/3 needs."""

    @property
    def site(self) -> CallFSSite:
        """The site that holds the routes."""

    @property
    def certificates(self) -> Certificates:
        """The certificates, including the one presented to clients."""

    @property
    def processes(self) -> ProcessModel:
        """The process model, which determines the process that serves HTTP/3."""


def serve_http_3(config: Config, reactor: Any, node: ServedNode) -> IListeningPort | None:
    """
    Serve a node over HTTP/3 if that is enabled.

    :return: the port, which the caller closes after the site has stopped, or ``None`` if HTTP/3 is disabled.
    :raises callfs.errors.StartupError: the address cannot be bound.
    """
    tls = node.certificates.server
    if not config.server.enable_quic or tls is None:
        return None
    address = config.server.quic_listen_addr
    protocol = node.processes.datagram_protocol(lambda: node.site.build_http3_protocol(lambda: tls.credentials))
    port = listen_for_datagrams(reactor, protocol, address, _KEY)
    _log.info("listening on {address} for HTTP/3", event="listening", address=address, setting=_KEY)
    is_single_process = worker_count(config, usable_cores()) == 1
    _log.info(
        "HTTP/3 uses about one CPU second per 10 to 15 MB and runs in {where}",
        event="http3_cost",
        where="the same process as everything else" if is_single_process else "its own process",
    )
    return port


def alternative_service(config: Config) -> str:
    """
    Return the ``Alt-Svc`` value for TCP clients (RFC 9114, section 3.1.1), or an empty string without HTTP/3.

    If TCP and UDP listen on the same port, they are assumed to share the external port as well, regardless of any
    port mapping.
    """
    if not config.server.enable_quic or not config.tls:
        return ""
    udp_address = parse_host_port(config.server.quic_listen_addr)
    tcp_address = parse_host_port(config.server.listen_addr)
    assert udp_address is not None, "the configuration has been validated"
    port = udp_address.port
    if tcp_address is not None and tcp_address.port == port:
        port = urlsplit(config.external_url).port or _DEFAULT_PORT
    return f'h3=":{port}"; ma=3600'
