"""
Finds the node's ports that firewalld closes. It only asks, and never changes a rule.

RHEL, Fedora and their relatives enable firewalld by default, and it closes ports 80 and 443.
"""

import re
import subprocess  # nosec B404
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from callfs.cli.setup.settings import is_loopback
from callfs.config.addresses import tcp_address
from callfs.config.schema import Config

_TIMEOUT_SECONDS = 20
_RICH_PORT = re.compile(r' port port="([\d-]+)" protocol="(\w+)"')


def warning(config: Config) -> str | None:
    """Return the closed ports with the commands that open them, or ``None`` if firewalld is not in the way."""
    if not (ports := sorted(set(_public_ports(config)))) or not (zone := _outside_zone()):
        return None
    rules = _ask(f"--zone={zone}", "--list-all")
    if not rules or _field(rules, "target") == ["ACCEPT"]:
        return None
    ranges = _open_ranges(rules)
    closed = [f"{port}/{protocol}" for port, protocol in ports if not _is_open(port, protocol, ranges)]
    if not closed:
        return None
    # A reload would apply the permanent rules too, but would discard everyone's temporary ones.
    command = " ".join(("firewall-cmd", f"--zone={zone}", *(f"--add-port={each}" for each in closed)))
    return (
        f"firewalld closes {', '.join(closed)} to other machines. To change that, run '{command}' and "
        f"'{command} --permanent'"
    )


def _public_ports(config: Config) -> Iterator[tuple[int, str]]:
    """Yield the port and protocol of each listener for clients, unless it is only for this machine."""
    server = config.server
    for listen_addr, protocol in (
        (server.listen_addr, "tcp"),
        (server.acme_listen_addr if server.acme_domains and not server.trial else None, "tcp"),
        (server.quic_listen_addr if server.enable_quic else None, "udp"),
        (config.sftp.listen_addr, "tcp"),
        (config.s3.listen_addr, "tcp"),
    ):
        if listen_addr and (address := tcp_address(listen_addr)) and not (address.host and is_loopback(address)):
            yield address.port, protocol


def _outside_zone() -> str:
    """Return the zone of the interface that has the default route, or nothing if firewalld is not running."""
    if not (default := _ask("--get-default-zone")):
        return ""
    with suppress(OSError):
        if route := re.search(r"(?m)^(\S+)\t0{8}\t", Path("/proc/net/route").read_text()):
            return _ask(f"--get-zone-of-interface={route[1]}") or default
    return default


def _open_ranges(rules: str) -> list[str]:
    """Return the ports that a zone accepts, like ``8000-8100/tcp``. A rule for only some clients counts too."""
    accepting = "\n".join(re.findall(r"(?m)^\s*rule .* accept\b.*", rules))
    ranges = _field(rules, "ports") + ["/".join(each) for each in _RICH_PORT.findall(accepting)]
    for service in _field(rules, "services") + re.findall(r'service name="([^"]+)"', accepting):
        ranges += _field(_ask(f"--info-service={service}"), "ports")
    return ranges


def _is_open(port: int, protocol: str, ranges: list[str]) -> bool:
    matches = (re.fullmatch(rf"(\d+)(?:-(\d+))?/{protocol}", each) for each in ranges)
    return any(match and int(match[1]) <= port <= int(match[2] or match[1]) for match in matches)


def _field(output: str, name: str) -> list[str]:
    return " ".join(re.findall(rf"(?m)^ +{name}:(.*)", output)).split()


def _ask(*options: str) -> str:
    """Return the output of ``firewall-cmd``, or nothing if it is missing or fails."""
    try:
        return subprocess.run(  # nosec B603 B607
            ["firewall-cmd", *options],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=_TIMEOUT_SECONDS,
            check=True,
        ).stdout.strip()
    except OSError, subprocess.SubprocessError:
        return ""
