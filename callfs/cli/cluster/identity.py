"""A new node's ID and addresses, from the options and from this machine."""

import fcntl
import ipaddress
import re
import socket
import struct
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from callfs.cli.cluster.failure import SetupFailed
from callfs.config.addresses import HostPort, tcp_address
from callfs.config.schema import Config

API_PORT = 8443
SECOND_API_PORT = 8444
RAFT_PORT = 7000

_SIOCGIFADDR = 0x8915
_MAX_ID_LENGTH = 64


@dataclass(frozen=True)
class NodeOptions:
    """The options that ``init`` and ``join`` configure a node with. ``None`` means that an option was not given."""

    address: HostPort | None
    raft_port: int | None
    node_id: str | None
    data: Path | None
    zone: str | None = None
    key_file: Path | None = None

    def match(self, config: Config) -> bool:
        """Return whether a configuration has the values of all options that were given."""
        address = self.address
        if address is not None and config.instance_discovery.listen_addr is not None:
            address = beside_listener(address, config)
        return (
            (address is None or config.advertise_url == f"https://{address}")
            and (self.raft_port is None or config.raft_advertise_addr.endswith(f":{self.raft_port}"))
            and self.node_id in (None, config.raft_node_id)
            and self.zone in (None, config.instance_discovery.zone)
            and self.key_file in (None, config.encryption.key_file)
            and (self.data is None or self.data.absolute() == config.backend.localfs_root_path)
        )


@dataclass(frozen=True)
class NodeIdentity:
    """
    A node's ID, and the addresses at which the other nodes reach it.

    :param address: the address of the API. Raft uses the same host.
    """

    node_id: str
    address: HostPort
    raft_port: int
    zone: str | None = None

    @property
    def is_loopback(self) -> bool:
        """Whether the other nodes are on this machine."""
        return _is_loopback(self.address.host)

    def settings(self) -> dict[str, Any]:
        """Return the settings that differ between nodes, by full key."""
        host, url = self.address.host, f"https://{self.address}"
        is_loopback = self.is_loopback
        # A host name may resolve to another address after a restart, and an address may be that of a NAT gateway.
        everywhere = "::" if ":" in host else "0.0.0.0"  # noqa: S104 - the other nodes must reach this one
        settings = {
            "server.listen_addr": str(HostPort(host if is_loopback else "", self.address.port)),
            "server.external_url": url,
            "instance_discovery.instance_id": self.node_id,
            "instance_discovery.advertise_url": url,
            "raft.bind_addr": str(HostPort(host if is_loopback else everywhere, self.raft_port)),
            "raft.advertise_addr": str(HostPort(host, self.raft_port)),
        }
        if self.zone is not None:
            settings["instance_discovery.zone"] = self.zone
        # Nodes on one machine cannot share the default metrics port.
        return settings | ({"metrics.listen_addr": ""} if is_loopback else {})


def beside_listener(address: HostPort, config: Config) -> HostPort:
    """Return the address for the peers of a node that keeps its listener, which may have the default port."""
    public = tcp_address(config.server.listen_addr)
    # A socket from systemd has the default port too.
    if address.port == API_PORT and (public is None or public.port == API_PORT):
        return HostPort(address.host, SECOND_API_PORT)
    return address


def default_node_id(address: HostPort | None = None) -> str:
    """Return a node ID for this machine: its host name, followed by ``address`` if another node has that name."""
    suffix = "" if address is None else f"-{address.host}" + f"-{address.port}" * (address.port != API_PORT)
    name = socket.gethostname().partition(".")[0] + suffix
    return re.sub(r"[^A-Za-z0-9._]+", "-", name)[-_MAX_ID_LENGTH:] or "node"


def only_address() -> HostPort:
    """
    Return this machine's address.

    :raises SetupFailed: the machine does not have exactly one IPv4 address besides loopback.
    """
    hosts = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        for _, name in socket.if_nameindex():
            with suppress(OSError):
                interface = fcntl.ioctl(probe, _SIOCGIFADDR, struct.pack("256s", name.encode()))
                hosts.append(socket.inet_ntoa(interface[20:24]))
    hosts = [host for host in hosts if not _is_loopback(host)]
    if len(hosts) != 1:
        found = f"several addresses ({', '.join(hosts)})" if hosts else "no IPv4 address"
        raise SetupFailed(f"this machine has {found}; pass the one that the other nodes can reach with --address")
    return HostPort(hosts[0], API_PORT)


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
