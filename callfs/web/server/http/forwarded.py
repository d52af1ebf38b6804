"""Resolution of the client's address behind trusted proxies."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network

_FORWARDED_FOR = re.compile(r'(?:^|;)\s*for\s*=\s*("(?:[^"\\]|\\.)*"|[^;,\s]*)', re.IGNORECASE)

_FORWARDED_PROTO = re.compile(r'(?:^|[;,])\s*proto\s*=\s*"?(\w+)', re.IGNORECASE)

_Address = IPv4Address | IPv6Address


class TrustedProxies:
    """
    The proxies whose ``Forwarded`` (RFC 7239) and ``X-Forwarded-For`` headers are trusted.

    :param networks: IP addresses, or networks in CIDR notation.
    :raises ValueError: an entry is neither.
    """

    def __init__(self, networks: Iterable[str] = ()) -> None:
        self._networks: tuple[IPv4Network | IPv6Network, ...] = tuple(
            ip_network(network, strict=False) for network in networks
        )

    def client_address(self, peer: str, headers: Mapping[str, str]) -> str:
        """
        Return the nearest address that does not belong to a trusted proxy.

        Each proxy appends the address of its own client. The list is therefore read from the end, and only while
        the proxy that wrote the entry is trusted, so entries forged by the client are never reached.

        A proxy that writes one of the two headers passes the other through unchanged, and the server cannot tell
        which is which. If both are present and identify different clients, both are ignored.

        :param peer: the peer as returned by :func:`normalize_address`. For a UNIX socket this is not an IP address.
        :param headers: the request headers, by lowercase name.
        """
        if not self._networks:
            return peer
        address = _parse_address(peer)
        if address is None or not self._trusts(address):
            return peer
        found = {self._nearest_client(address, hops) for hops in _hop_lists(headers)}
        return str(found.pop() if len(found) == 1 else address)

    def client_uses_tls(self, peer: str, headers: Mapping[str, str]) -> bool:
        """Return whether a trusted proxy reports that the client connected to it over TLS."""
        if not self._networks or not self.is_trusted(peer):
            return False
        reported = headers.get("x-forwarded-proto", "").rpartition(",")[2].strip().lower()
        found = _FORWARDED_PROTO.findall(headers.get("forwarded", ""))
        return "https" in (reported, found[-1].lower() if found else "")

    def is_trusted(self, peer: str) -> bool:
        """Return whether an address belongs to a trusted proxy."""
        address = _parse_address(peer)
        return address is not None and self._trusts(address)

    def _nearest_client(self, address: _Address, hops: Sequence[str]) -> _Address:
        for hop in reversed(hops):
            next_address = _parse_address(hop) if self._trusts(address) else None
            if next_address is None:
                break
            address = next_address
        return address

    def _trusts(self, address: _Address) -> bool:
        return any(address in network for network in self._networks)


@lru_cache(maxsize=1024)
def normalize_address(host: str) -> str:
    """
    Return a peer address in canonical form.

    A socket that listens on ``::`` reports IPv4 clients as mapped addresses, such as ``::ffff:192.0.2.1``. These
    are converted to IPv4 so that rate limits, logs and proxy lists treat them consistently. A string that is not an
    IP address is returned unchanged.
    """
    address = _parse_address(host)
    return host if address is None else str(address)


def _hop_lists(headers: Mapping[str, str]) -> Iterator[list[str]]:
    """Yield the list of hops from each forwarding header that is present."""
    if (forwarded := headers.get("forwarded")) is not None:
        found = [_FORWARDED_FOR.search(element) for element in forwarded.split(",")]
        yield [match[1].strip('"') if match is not None else "" for match in found]
    if (listed := headers.get("x-forwarded-for")) is not None:
        yield listed.split(",")


def _parse_address(text: str) -> _Address | None:
    """Parse an address, stripping any port and brackets and converting an IPv4-mapped address to IPv4."""
    text = text.strip()
    if text.startswith("["):
        text = text[1:].partition("]")[0]
    elif text.count(":") == 1:
        text = text.partition(":")[0]
    try:
        address = ip_address(text.partition("%")[0])
    except ValueError:
        return None
    mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
    return mapped or address
