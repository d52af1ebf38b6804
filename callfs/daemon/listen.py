"""Listening on the configured addresses, with actionable errors if that fails."""

import errno
from typing import Any
from urllib.parse import urlsplit

from twisted.internet import tcp
from twisted.internet.endpoints import serverFromString
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort, IProtocolFactory
from twisted.internet.protocol import DatagramProtocol
from twisted.logger import Logger

from callfs.config.addresses import endpoint_description, parse_host_port, socket_path
from callfs.config.schema import Config
from callfs.daemon.process import dual_stack, node_budget, remove_stale_socket
from callfs.daemon.process_model import ProcessModel
from callfs.daemon.tls.server_tls import ServerTLS
from callfs.errors import StartupError
from callfs.runtime.arrivals import record_arrivals
from callfs.web.server.site import CallFSSite

_HTTP3_KEY = "server.quic_listen_addr"
_HTTPS_PORT = 443
_log = Logger()


async def listen(reactor: Any, factory: IProtocolFactory, address: str, key: str) -> IListeningPort:
    """
    Listen for connections on an address.

    :param key: the configuration key that holds the address, for error messages.
    :raises StartupError: the address cannot be bound.
    """
    try:
        if (path := socket_path(address)) is not None:
            remove_stale_socket(path)
        port: IListeningPort = await serverFromString(reactor, endpoint_description(address, dual_stack())).listen(
            factory
        )
    except CannotListenError as error:
        raise StartupError(f"cannot listen on {address}: {error.socketError}. {_advice(error)} in {key}") from error
    except Exception as error:
        # Twisted and its plug-ins parse the endpoint string only now, and raise many different exception types.
        raise StartupError(f"cannot listen on {address}: {type(error).__name__}: {error}. Correct {key}") from error
    if isinstance(port, tcp.Port):
        record_arrivals(port.socket)
    return port


def listen_for_datagrams(reactor: Any, protocol: DatagramProtocol, address: str, key: str) -> IListeningPort:
    """
    Listen for datagrams on an address. This is the UDP counterpart of :func:`listen`.

    :raises StartupError: the address cannot be bound.
    """
    parsed = parse_host_port(address)
    assert parsed is not None, "the configuration has been validated"
    try:
        port: IListeningPort = reactor.listenUDP(
            parsed.port, protocol, interface=parsed.host or ("::" if dual_stack() else "")
        )
    except CannotListenError as error:
        raise StartupError(
            f"cannot listen on {address} (UDP): {error.socketError}. {_advice(error)} in {key}"
        ) from error
    return port


def _advice(error: CannotListenError) -> str:
    """Return advice on the error. The caller completes the sentence with "in" and the name of the setting."""
    match getattr(error.socketError, "errno", None):
        case errno.EACCES:
            return "Ports below 1024 require the capability CAP_NET_BIND_SERVICE: grant it, or choose another port"
        case errno.EADDRNOTAVAIL:
            return "The address is not assigned to this machine: choose a local address"
    return "Stop the process that is using it, or choose another address"


def serve_http_3(
    config: Config, reactor: Any, site: CallFSSite, tls: ServerTLS | None, processes: ProcessModel
) -> IListeningPort | None:
    """
    Serve a node over HTTP/3 if that is enabled.

    :return: the port, which the caller closes after the site has stopped, or ``None`` if HTTP/3 is disabled.
    :raises callfs.errors.StartupError: the address cannot be bound.
    """
    if not config.server.enable_quic or tls is None:
        return None
    address = config.server.quic_listen_addr
    protocol = processes.datagram_protocol(lambda: site.build_http3_protocol(lambda: tls.credentials))
    port = listen_for_datagrams(reactor, protocol, address, _HTTP3_KEY)
    _log.info("listening on {address} for HTTP/3", event="listening", address=address, setting=_HTTP3_KEY)
    is_single_process = node_budget(config).workers == 1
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
        port = urlsplit(config.external_url).port or _HTTPS_PORT
    return f'h3=":{port}"; ma=3600'
