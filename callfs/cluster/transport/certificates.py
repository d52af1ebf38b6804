"""
Verifies that a peer's TLS certificate names the node that the peer claims to be.

A certificate signed by the CA proves that its owner belongs to the cluster, but not which node it is. One of its
subject alternative names must therefore match the node:

======================  ==========================================================================================
Name                    Matches
======================  ==========================================================================================
``DNS:node-1``          the node with exactly this ID
``URI:callfs:node-1``   the same, for CAs that do not accept the ID as a host name
``DNS:host.example``    the node whose Raft address has this host, ignoring case and a trailing dot
``IP:192.0.2.1``        the node whose Raft address has this host
======================  ==========================================================================================

The common name is ignored (RFC 9525, section 2). Wildcards never match, because they would match every node.
"""

import ipaddress
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from cryptography import x509
from twisted.logger import Logger

from callfs.config.addresses import parse_host_port

_SCHEME = "callfs:"
_MAX_SHOWN = 12

_IP = ipaddress.IPv4Address | ipaddress.IPv6Address


@dataclass(frozen=True)
class SubjectAltNames:
    """
    The DNS, IP and URI subject alternative names of a certificate. Other types are ignored.

    :param hosts: the DNS names.
    :param addresses: the IP addresses.
    :param uris: the URIs.
    """

    hosts: tuple[str, ...] = ()
    addresses: tuple[_IP, ...] = ()
    uris: tuple[str, ...] = ()

    @classmethod
    def from_certificate(cls, certificate: x509.Certificate) -> SubjectAltNames:
        """Extract the names from a certificate. The result is empty if they are missing or malformed."""
        try:
            names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        except x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, ValueError:
            return cls()
        addresses = names.get_values_for_type(x509.IPAddress)
        return cls(
            tuple(names.get_values_for_type(x509.DNSName)),
            tuple(each for each in addresses if isinstance(each, _IP)),
            tuple(names.get_values_for_type(x509.UniformResourceIdentifier)),
        )

    def matches(self, node_id: str, raft_addresses: Iterable[str]) -> bool:
        """
        Return whether the certificate names the given node.

        :param raft_addresses: the node's possible addresses, as ``host:port``.
        """
        if node_id in self.hosts or _SCHEME + node_id in self.uris:
            return True
        hosts = {_normalize(host) for host in self.hosts}
        return any(
            host in self.addresses if isinstance(host, _IP) else host in hosts for host in _hosts(raft_addresses)
        )

    def __str__(self) -> str:
        names = (
            *(f"DNS:{host}" for host in self.hosts),
            *(f"IP:{address}" for address in self.addresses),
            *(f"URI:{uri}" for uri in self.uris),
        )
        more = f", and {len(names) - _MAX_SHOWN} more" if len(names) > _MAX_SHOWN else ""
        return ", ".join(names[:_MAX_SHOWN]) + more if names else "nobody"


def expected_names(node_id: str, raft_addresses: Iterable[str]) -> str:
    """Return the names that a certificate for this node may have, formatted for the operator."""
    hosts = [f"IP:{host}" if isinstance(host, _IP) else f"DNS:{host}" for host in _hosts(raft_addresses)]
    return " or ".join(dict.fromkeys([f"DNS:{node_id}", f"URI:{_SCHEME}{node_id}", *hosts]))


def _hosts(raft_addresses: Iterable[str]) -> list[_IP | str]:
    addresses = [parse_host_port(address) for address in raft_addresses]
    return [_host(parsed.host) for parsed in addresses if parsed is not None and parsed.host]


def _host(text: str) -> _IP | str:
    try:
        return ipaddress.ip_address(text.partition("%")[0])
    except ValueError:
        return _normalize(text)


def _normalize(host: str) -> str:
    return host.lower().removesuffix(".")


MAX_LOGGED_PEERS = 64
"""The maximum number of rejected peers that are remembered, so that a rejection is not logged on every attempt."""

CERTIFICATE_REFUSED = "certificate"
"""The reason code for a handshake that is refused because of the certificate."""


class CertificateVerifier:
    """
    A verifier that checks peers' certificates against their known addresses.

    A member's addresses come from the membership and this node's configuration. The address that a member announces
    is not trusted, because the owner of a certificate for any host could claim that the member has moved there.

    For a non-member, the only known address is the one that the operator gave or that the peer announces. Any node
    that has the internal secret may join.
    """

    _log = Logger()

    def __init__(self) -> None:
        self._known: Mapping[str, Sequence[str]] = {}
        self._logged: dict[str, tuple[str, str]] = {}

    def set_known_addresses(self, known: Mapping[str, Sequence[str]]) -> bool:
        """
        Update the members' addresses.

        :param known: each node's Raft addresses according to the membership and the configuration, by node ID.
        :return: whether they changed, in which case existing connections must be verified again.
        """
        before, self._known = self._known, {name: tuple(addresses) for name, addresses in known.items()}
        return before != self._known

    def verify_peer(self, names: SubjectAltNames, node_id: str, address: str) -> str | None:
        """
        Verify the certificate that a peer presented.

        :param address: the peer's address, which is used only if it is not a member.
        :return: a reason code if the certificate is rejected, otherwise ``None``.
        """
        return self._verify(names, node_id, self._known.get(node_id, (address,)))

    def verify_probed(self, names: SubjectAltNames, node_id: str, address: str) -> str | None:
        """
        Verify the certificate presented at an address that may be added to the membership.

        The certificate must be valid for that address. Otherwise no other node could connect after the change.
        """
        return self._verify(names, node_id, (address,))

    def _verify(self, names: SubjectAltNames, node_id: str, addresses: Sequence[str]) -> str | None:
        if names.matches(node_id, addresses):
            self._logged.pop(node_id, None)
            return None
        self._log_rejection(node_id, str(names), expected_names(node_id, addresses))
        return CERTIFICATE_REFUSED

    def _log_rejection(self, node_id: str, found: str, wanted: str) -> None:
        if self._logged.get(node_id) == (found, wanted):
            return
        if len(self._logged) >= MAX_LOGGED_PEERS:
            del self._logged[next(iter(self._logged))]
        self._logged[node_id] = (found, wanted)
        self._log.warn(
            "refused a raft connection with {node}: its certificate is for {found}, but must be for {expected}",
            event="raft_certificate_refused",
            node=node_id,
            found=found,
            expected=wanted,
        )
