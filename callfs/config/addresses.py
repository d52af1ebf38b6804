"""Parses the listen addresses, peer addresses and base URLs in the configuration."""

import ipaddress
import re
from dataclasses import dataclass
from urllib.parse import urlsplit

ENDPOINT_NAMES = frozenset(("tcp", "tcp6", "ssl", "unix", "systemd", "stdio", "haproxy"))
BACKLOG = 1024
"""The listen backlog. Twisted's default of 50 is too small when a thousand clients connect simultaneously."""

_MAX_PORT = 65535
_ENDPOINT = re.compile(r"([a-z][a-z0-9_]*):(.+)", re.DOTALL)
_HOST_PORT = re.compile(r"(?:\[(?P<v6>[^\[\]]*)\]|(?P<host>[^\[\]:/\s]*)):(?P<port>[0-9]{1,5})")
_HOST_NAME = re.compile(r"(?=.{1,253}\Z)[A-Za-z0-9_]([A-Za-z0-9_-]{0,62})(\.[A-Za-z0-9_][A-Za-z0-9_-]{0,62})*\.?")
_DIGITS_AND_DOTS = re.compile(r"[0-9.]+")


@dataclass(frozen=True)
class HostPort:
    """
    A host and a port.

    :param host: a host name or an IP address without brackets. Empty means all addresses of this machine.
    """

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_host_port(text: str) -> HostPort | None:
    """Parse ``host:port``, ``:port`` or ``[v6]:port``. Return ``None`` for anything else."""
    match = _HOST_PORT.fullmatch(text)
    if match is None or int(match["port"]) > _MAX_PORT:
        return None
    if match["v6"] is not None:
        return HostPort(match["v6"], int(match["port"])) if _is_v6(match["v6"]) else None
    host = match["host"]
    return HostPort(host, int(match["port"])) if host == "" or is_host(host) else None


def is_host(text: str) -> bool:
    """Return whether ``text`` is a valid host name or IP address (IPv6 without brackets)."""
    if _is_v6(text):
        return True
    if _DIGITS_AND_DOTS.fullmatch(text):
        return _is_v4(text)
    return _HOST_NAME.fullmatch(text) is not None


def _is_v4(text: str) -> bool:
    try:
        ipaddress.IPv4Address(text)
    except ValueError:
        return False
    return True


def _is_v6(text: str) -> bool:
    try:
        ipaddress.IPv6Address(text)
    except ValueError:
        return False
    return True


def is_endpoint_string(text: str) -> bool:
    """
    Return whether ``text`` is an endpoint string for Twisted's ``serverFromString`` rather than ``host:port``.

    ``tcp:8080`` is an endpoint, and ``localhost:8080`` is a host and a port. The names of Twisted's built-in
    endpoints are never treated as hosts. Any other ``name:rest`` is an endpoint unless it parses as a host and a
    port.
    """
    match = _ENDPOINT.fullmatch(text)
    return match is not None and (match[1] in ENDPOINT_NAMES or parse_host_port(text) is None)


def is_listen_address(text: str) -> bool:
    """Return whether ``text`` is a valid listen address."""
    if is_endpoint_string(text):
        name, _, rest = text.partition(":")
        if name in ("tcp", "tcp6"):
            match = re.fullmatch(r"([0-9]{1,5})(:.+)?", rest)
            return match is not None and int(match[1]) <= _MAX_PORT
        # Plugin endpoints cannot be validated. One without any structure is more likely a mistyped port.
        return name in ENDPOINT_NAMES or (re.search(r"[:=/]", rest) is not None and not rest.startswith("//"))
    return parse_host_port(text) is not None


def endpoint_description(listen_addr: str, dual_stack: bool) -> str:
    r"""
    Convert a ``listen_addr`` to a Twisted endpoint string.

    ``:port`` means all addresses of the machine. A socket on ``::`` also accepts IPv4 connections as mapped
    addresses (``::ffff:192.0.2.1``), but only if the kernel supports IPv6 and dual-stack sockets. The caller must
    determine that. Without such support, the safe choice is all IPv4 addresses.

    :param dual_stack: whether a socket on ``::`` also accepts IPv4 connections.
    :return: for example ``tcp:8443`` or ``tcp6:8443:interface=\:\:``. An endpoint string is returned unchanged.
    """
    if is_endpoint_string(listen_addr):
        return listen_addr
    address = parse_host_port(listen_addr)
    if address is None:
        raise ValueError("not a valid listen address")
    if address.host == "":
        endpoint = f"tcp6:{address.port}:interface=\\:\\:" if dual_stack else f"tcp:{address.port}"
        return f"{endpoint}:backlog={BACKLOG}"
    family = "tcp6" if ":" in address.host else "tcp"
    return f"{family}:{address.port}:interface={address.host.replace(':', chr(92) + ':')}:backlog={BACKLOG}"


def socket_path(listen_addr: str) -> str | None:
    """Return the path of the UNIX socket in a ``listen_addr``, or ``None`` for any other kind of address."""
    if not listen_addr.startswith("unix:"):
        return None
    path = re.split(r"(?<!\\):", listen_addr)[1].removeprefix("address=")
    return re.sub(r"\\(.)", r"\1", path)


def base_url(text: str, default_scheme: str) -> str | None:
    """
    Parse a base URL and strip its trailing slash.

    :param default_scheme: the scheme to prepend if ``text`` has none.
    :return: the URL, or ``None`` if it is not a valid base URL: its scheme is not http or https, it has no host, or
        it has a query or a user name.
    """
    if "://" not in text:
        text = f"{default_scheme}://{text}"
    try:
        parts = urlsplit(text)
        usable = parts.port is None or parts.port > 0
    except ValueError:
        return None
    if not usable or parts.scheme not in ("http", "https") or not parts.hostname or "@" in parts.netloc:
        return None
    if "?" in text or "#" in text or re.search(r"[\s\x00-\x1f\x7f\\<>\"]", text) or not is_host(parts.hostname):
        return None
    return f"{parts.scheme}://{parts.netloc}{parts.path.rstrip('/')}"


def default_base_url(listen_addr: str, scheme: str) -> str:
    """Derive a base URL from the host and port of ``listen_addr``. The host defaults to ``localhost``."""
    address = tcp_address(listen_addr)
    if address is None:
        return f"{scheme}://localhost"
    host = "localhost" if address.host in ("", "0.0.0.0", "::") else address.host  # noqa: S104 - compared, not bound
    return f"{scheme}://{HostPort(host, address.port)}"


def addresses_conflict(first: str, second: str) -> bool:
    """Return whether two listen addresses definitely conflict: same port, and same or wildcard host."""
    one, other = tcp_address(first), tcp_address(second)
    if one is None or other is None:
        return first == second and first.startswith("unix:")
    return 0 != one.port == other.port and (one.host == other.host or "" in (one.host, other.host))


def is_localhost(url: str) -> bool:
    """Return whether a base URL's host is ``localhost``, which means a different machine for every reader."""
    return urlsplit(url).hostname == "localhost"


def is_secure_url(url: str) -> bool:
    """Return whether requests to a URL are safe from the network, because they use TLS or stay on this machine."""
    try:
        parts = urlsplit(url)
        if parts.scheme != "http":
            return parts.scheme == "https"
        return parts.hostname == "localhost" or ipaddress.ip_address(parts.hostname or "").is_loopback
    except ValueError:
        return False


def tcp_address(listen_addr: str) -> HostPort | None:
    """Return the host and port of a ``listen_addr``, or ``None`` if it is not a TCP address."""
    if not is_endpoint_string(listen_addr):
        return parse_host_port(listen_addr)
    name, port, *options = re.split(r"(?<!\\):", listen_addr)
    if name not in ("tcp", "tcp6") or not port.isdigit():
        return None
    interface = next((option.partition("=")[2] for option in options if option.startswith("interface=")), "")
    return HostPort(interface.replace("\\:", ":"), int(port))
