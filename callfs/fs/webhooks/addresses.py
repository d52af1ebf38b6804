"""
Keeps webhook requests away from private addresses, such as the node's own ports and cloud metadata services.

A name is resolved for every connection, and the connection goes to an address that was checked. A name whose
address changes after the webhook was added therefore gains nothing.
"""

from collections.abc import Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.error import ConnectError, DNSLookupError
from twisted.internet.interfaces import (
    IProtocol,
    IProtocolFactory,
    IReactorPluggableNameResolver,
    IResolutionReceiver,
    IStreamClientEndpoint,
)
from zope.interface import implementer

from callfs.runtime.deferreds import returns_deferred

Address = IPv4Address | IPv6Address
Network = IPv4Network | IPv6Network

CONNECT_SECONDS = 5.0
"""The connection timeout for each address of a name."""

_GLOBAL_UNICAST = IPv6Network("2000::/3")
_NAT64 = IPv6Network("64:ff9b::/96")


class AddressRefused(Exception):
    """A host has only addresses that webhooks may not be sent to."""

    def __init__(self, host: str, address: Address) -> None:
        subject = host if host == str(address) else f"{host} ({address})"
        super().__init__(
            f"{subject} is not a public address; to allow it, add "
            f'`webhooks: {{allowed_networks: ["{address}"]}}` to the configuration of every node and reload it'
        )


def is_allowed(address: Address, allowed_networks: Sequence[Network]) -> bool:
    """Return whether an address is public or in one of the networks."""
    return any(address in network for network in allowed_networks) or _is_public(address)


def _is_public(address: Address) -> bool:
    if isinstance(address, IPv4Address):
        return address.is_global and not address.is_multicast
    # Gateways forward these two kinds to the IPv4 address that they contain.
    embedded = IPv4Address(address.packed[-4:]) if address in _NAT64 else address.sixtofour
    if embedded is not None:
        return _is_public(embedded)
    return address in _GLOBAL_UNICAST and address.is_global


def _parse(text: str) -> Address:
    address = ip_address(text)
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


@implementer(IResolutionReceiver)
class _Resolution:
    def __init__(self) -> None:
        self.done: Deferred[list[Address]] = Deferred()
        self._addresses: list[Address] = []

    def resolutionBegan(self, resolutionInProgress: object) -> None:
        """Do nothing, because the system resolver cannot be cancelled."""

    def addressResolved(self, address: Any) -> None:
        self._addresses.append(_parse(address.host))

    def resolutionComplete(self) -> None:
        if not self.done.called:
            self.done.callback(self._addresses)


async def resolve_host(reactor: IReactorPluggableNameResolver, host: str) -> list[Address]:
    """Return all addresses of a name or an IP address. An unknown name has none."""
    try:
        return [_parse(host)]
    except ValueError:
        resolution = _Resolution()
        reactor.nameResolver.resolveHostName(resolution, host)
        return await resolution.done


class AddressGuard:
    """
    A resolver that returns only the addresses that webhooks may be sent to.

    :ivar allowed_networks: the value of ``webhooks.allowed_networks``. A reload replaces it.
    """

    def __init__(self, reactor: IReactorPluggableNameResolver, allowed_networks: Sequence[Network]) -> None:
        self._reactor = reactor
        self.allowed_networks = allowed_networks

    @returns_deferred
    async def resolve(self, host: str) -> list[Address]:
        """
        Return the allowed addresses of a name or an IP address.

        :raises DNSLookupError: the name has no address.
        :raises AddressRefused: none of its addresses is allowed.
        """
        found = await resolve_host(self._reactor, host)
        if not found:
            raise DNSLookupError(host)
        allowed = [address for address in found if is_allowed(address, self.allowed_networks)]
        if not allowed:
            # Suggest an IPv4 address, because a receiver on localhost often listens only on 127.0.0.1.
            raise AddressRefused(host, min(found, key=lambda address: address.version))
        return allowed


@implementer(IStreamClientEndpoint)
class GuardedEndpoint:
    """A TCP endpoint that tries the allowed addresses of a host in order."""

    def __init__(self, reactor: Any, guard: AddressGuard, host: str, port: int) -> None:
        self._reactor = reactor
        self._guard = guard
        self._host = host
        self._port = port

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:
        """Connect, or fail as :meth:`AddressGuard.resolve` does or with the error of the last address."""
        return Deferred.fromCoroutine(self._connect(protocolFactory))

    async def _connect(self, factory: IProtocolFactory) -> IProtocol:
        *others, last = await self._guard.resolve(self._host)
        for address in others:
            try:
                return await self._connect_to(address, factory)
            except ConnectError:
                continue
        return await self._connect_to(last, factory)

    def _connect_to(self, address: Address, factory: IProtocolFactory) -> Deferred[IProtocol]:
        kind = TCP4ClientEndpoint if address.version == 4 else TCP6ClientEndpoint
        endpoint: IStreamClientEndpoint = kind(self._reactor, str(address), self._port, timeout=CONNECT_SECONDS)
        return endpoint.connect(factory)
