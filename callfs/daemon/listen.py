"""Listening on the configured addresses, with actionable errors if that fails."""

from __future__ import annotations

import errno
from typing import Any

from twisted.internet.endpoints import serverFromString
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort, IProtocolFactory
from twisted.internet.protocol import DatagramProtocol

from callfs.config.addresses import endpoint_description, parse_host_port, socket_path
from callfs.daemon.process import dual_stack, remove_stale_socket
from callfs.errors import StartupError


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
            return "Ports below 1024 require root or systemd's callfs.socket: choose another port"
        case errno.EADDRNOTAVAIL:
            return "The address is not assigned to this machine: choose a local address"
    return "Stop the process that is using it, or choose another address"
