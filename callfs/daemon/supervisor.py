"""
Status notifications to systemd. They have no effect unless the daemon's unit has ``Type=notify``.

systemd considers the daemon started once it is ready or waits for other nodes, shows what it is waiting for in
``systemctl status``, and restarts it if its heartbeats stop (``WatchdogSec=``). See sd_notify(3).

No library is used: systemd-python is a C extension, and sdnotify would replace only a few lines.
"""

import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from twisted.internet.task import LoopingCall

HEARTBEAT_SECONDS = 5.0
"""Interval between heartbeats, unless the watchdog requires a shorter one."""

_MICROSECONDS = 1_000_000
_TIMEOUT_EXTENSION_SECONDS = 30
"""Time by which each heartbeat extends systemd's timeout during startup."""


class Supervisor:
    """
    The daemon's connection to its supervisor, used to report state changes.

    :param send: sends a message, or ``None`` if there is no supervisor.
    :param reactor: schedules the heartbeats. A stuck reactor sends none, which triggers the watchdog.
    :param heartbeat_seconds: the interval between heartbeats.
    """

    def __init__(self, send: Callable[[str], object] | None, reactor: Any, heartbeat_seconds: float) -> None:
        self._send = send
        self._reactor = reactor
        self._heartbeat_seconds = heartbeat_seconds
        self._is_starting = True
        self._heartbeat = LoopingCall(self._send_heartbeat)
        self._heartbeat.clock = reactor

    def starting(self) -> None:
        """Start sending heartbeats, which keep systemd waiting for as long as startup takes."""
        if self._send is not None:
            self._heartbeat.start(self._heartbeat_seconds)

    def status(self, text: str) -> None:
        """Show a line in ``systemctl status``. The text must not contain secrets."""
        self._notify(f"STATUS={' '.join(text.split())}")

    def ready(self) -> None:
        """Report that the daemon is ready to serve requests."""
        self._is_starting = False
        self._notify("READY=1")

    def waiting(self) -> None:
        """
        End systemd's start job although the node is not ready, because it waits for the upgrade of other nodes.

        Their operator must not wait for this one. A reload of systemd would also end a start that takes this long.
        """
        self._notify("READY=1")

    def reloading(self) -> None:
        """Report that a configuration reload has begun. Call :meth:`reloaded` when it ends."""
        if not self._is_starting:
            self._notify(f"RELOADING=1\nMONOTONIC_USEC={int(self._reactor.seconds() * _MICROSECONDS)}")

    def reloaded(self, text: str) -> None:
        """Report that the reload has ended, with ``text`` as its outcome."""
        if not self._is_starting:
            self._notify("READY=1")
            self.status(text)

    def stopping(self, grace_seconds: float) -> None:
        """
        Report that the daemon is stopping.

        :param grace_seconds: the time that shutdown may take, regardless of ``TimeoutStopSec=``.
        """
        self._is_starting = False
        self._notify(
            f"STOPPING=1\nEXTEND_TIMEOUT_USEC={int((grace_seconds + _TIMEOUT_EXTENSION_SECONDS) * _MICROSECONDS)}"
        )

    def _send_heartbeat(self) -> None:
        extension = (
            f"\nEXTEND_TIMEOUT_USEC={_TIMEOUT_EXTENSION_SECONDS * _MICROSECONDS}" if self._is_starting else ""
        )
        self._notify(f"WATCHDOG=1{extension}")

    def _notify(self, message: str) -> None:
        if self._send is not None:
            self._send(message)


def supervisor_from_environment(environ: Mapping[str, str], reactor: Any) -> Supervisor:
    """Create a :class:`Supervisor` from the environment variables that systemd sets."""
    address = environ.get("NOTIFY_SOCKET", "")
    if address[:1] not in ("/", "@"):
        return Supervisor(None, reactor, HEARTBEAT_SECONDS)
    address = address.replace("@", "\0", 1) if address.startswith("@") else address
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC)

    def send(message: str) -> None:
        # Drop the message if the socket is full or systemd is gone. Another one follows soon.
        with suppress(OSError):
            connection.sendto(message.encode("utf-8", "backslashreplace"), socket.MSG_DONTWAIT, address)

    watchdog_seconds = int(environ.get("WATCHDOG_USEC") or 0) / _MICROSECONDS
    return Supervisor(send, reactor, min(HEARTBEAT_SECONDS, watchdog_seconds / 3 or HEARTBEAT_SECONDS))
