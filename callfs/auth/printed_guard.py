"""Confines the secrets of :mod:`callfs.config.printed_secrets` to this machine and the other nodes."""

import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from urllib.parse import urlsplit

from callfs.config.printed_secrets import refusal_text
from callfs.errors import AuthenticationFailed, CallFSError
from callfs.runtime.deferreds import Mutex

Address = IPv4Address | IPv6Address

_PROXY_HEADERS = frozenset(
    ("forwarded", "via", "x-real-ip", "x-client-ip", "true-client-ip", "cf-connecting-ip", "cdn-loop")
)
_PROXY_PREFIX = "x-forwarded-"
_FOUND_SECONDS = 60.0
_MISSING_SECONDS = 1.0
"""How long a lookup of the other nodes answers for an address that it has found, and for any other."""


def is_proxied(headers: Iterable[str]) -> bool:
    """Return whether the lowercase names of a request's headers show a proxy, trusted or not."""
    return any(name in _PROXY_HEADERS or name.startswith(_PROXY_PREFIX) for name in headers)


def is_local(client_address: str, headers: Iterable[str]) -> bool:
    """Return whether a client is on this machine. One without an IP address has used a UNIX socket."""
    if is_proxied(headers):
        return False
    address = None if client_address == "127.0.0.1" else _parse(client_address)  # parsing is slow
    return address is None or address.is_loopback


def _parse(text: str) -> Address | None:
    try:
        address = ip_address(text.partition("%")[0])
    except ValueError:
        return None
    return (address.ipv4_mapped if isinstance(address, IPv6Address) else None) or address


class NodeAddresses:
    """
    The IP addresses of some nodes, looked up when they are needed.

    :param urls: returns the nodes' URLs. If it fails, the previous ones count.
    :param resolve: returns the addresses of a host, or none.
    :param seconds: a monotonic clock.
    """

    def __init__(
        self,
        urls: Callable[[], Awaitable[Collection[str]]],
        resolve: Callable[[str], Awaitable[Collection[Address]]],
        seconds: Callable[[], float],
    ) -> None:
        self._urls = urls
        self._resolve = resolve
        self._seconds = seconds
        self._mutex = Mutex()
        self._addresses: set[Address | None] = set()
        self._looked_up_at = -math.inf

    async def includes(self, address: Address) -> bool:
        """Return whether an address is that of one of the nodes."""
        if self._is_outdated_for(address):
            async with self._mutex:
                if self._is_outdated_for(address):
                    with suppress(CallFSError):
                        await self._look_up()
                    self._looked_up_at = self._seconds()
        return address in self._addresses

    def _is_outdated_for(self, address: Address) -> bool:
        lifetime = _FOUND_SECONDS if address in self._addresses else _MISSING_SECONDS
        return self._seconds() - self._looked_up_at >= lifetime

    async def _look_up(self) -> None:
        hosts = {host for url in await self._urls() if (host := urlsplit(url).hostname)}
        self._addresses = {_parse(str(address)) for host in hosts for address in await self._resolve(host)}


class PrintedGuard:
    """
    The check of where a printed secret comes from. Its methods ignore all other secrets.

    They take the client's address, and the lowercase names of the request's headers if the protocol has any.

    :ivar peers: the nodes that may send a printed internal secret. They are asked in order.
    :ivar settings: the full key of the setting that has each printed secret, or the secret that it is derived from.
    """

    def __init__(self) -> None:
        self.settings: Mapping[str, str] = {}
        self.peers: Collection[NodeAddresses] = ()

    def allows(self, secret: str, client_address: str, headers: Iterable[str]) -> bool:
        """Return whether a client that is not a node may use a secret."""
        return secret not in self.settings or is_local(client_address, headers)

    def check(self, secret: str, client_address: str, headers: Iterable[str]) -> None:
        """Raise :class:`AuthenticationFailed`, which names the setting, unless :meth:`allows` is true."""
        if not self.allows(secret, client_address, headers):
            raise AuthenticationFailed(refusal_text(self.settings[secret]))

    async def allows_internal(self, secret: str, client_address: str, headers: Iterable[str]) -> bool:
        """Like :meth:`allows`, but also accept the other nodes."""
        if self.allows(secret, client_address, headers):
            return True
        if not is_proxied(headers) and (address := _parse(client_address)) is not None:
            for nodes in self.peers:
                if await nodes.includes(address):
                    return True
        return False

    async def check_internal(self, secret: str, client_address: str, headers: Iterable[str]) -> None:
        """Like :meth:`check`, but also accept the other nodes."""
        if not await self.allows_internal(secret, client_address, headers):
            self.check(secret, client_address, headers)
