"""
Status notifications to systemd. They have no effect unless the daemon's unit has ``Type=notify``.

systemd considers the daemon started once it is ready, shows what it is waiting for in ``systemctl status``, and
restarts it if its heartbeats stop (``WatchdogSec=``). See sd_notify(3).
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from twisted.internet.task import LoopingCall

BEAT_SECONDS = 5.0
"""Interval between heartbeats, unless the watchdog requires a shorter one."""

_MICROSECONDS = 1_000_000
_PATIENCE_SECONDS = 30
"""Time by which each heartbeat extends systemd's timeout during startup."""


class Supervisor:
    """
    The daemon's connection to its supervisor, used to report state changes.

    :param send: sends a message, or ``None`` if there is no supervisor.
    :param reactor: schedules the heartbeats. A stuck reactor sends none, which triggers the watchdog.
    :param heartbeat_seconds: the interval between heartbeats.
    """

    def __init__(self, send: Callable[[str], object] | None, reactor: Any, beat_seconds: float) -> None:
        self._send = send
        self._reactor = reactor
        self._beat_seconds = beat_seconds
        self._starts = True
        self._beat = LoopingCall(self._tell_alive)
        self._beat.clock = reactor

    def starting(self) -> None:
        """Start sending heartbeats, which keep systemd waiting for as long as startup takes."""
        if self._send is not None:
            self._beat.start(self._beat_seconds)

    def status(self, text: str) -> None:
        """Show a line in ``systemctl status``. The text must not contain secrets."""
        self._tell(f"STATUS={' '.join(text.split())}")

    def ready(self) -> None:
        """Report that the daemon is ready to serve requests."""
        self._starts = False
        self._tell("READY=1")

    def reloading(self) -> None:
        """Report that a configuration reload has begun. Call :meth:`reloaded` when it ends."""
        if not self._starts:
            self._tell(f"RELOADING=1\nMONOTONIC_USEC={int(self._reactor.seconds() * _MICROSECONDS)}")

    def reloaded(self, text: str) -> None:
        """Report that the reload has ended, with ``text`` as its outcome."""
        if not self._starts:
            self._tell("READY=1")
            self.status(text)

    def stopping(self, patience_seconds: float) -> None:
        """
        Report that the daemon is stopping.

        :param grace_seconds: the time that shutdown may take, regardless of ``TimeoutStopSec=``.
        """
        self._starts = False
        self._tell(f"STOPPING=1\nEXTEND_TIMEOUT_USEC={int((patience_seconds + _PATIENCE_SECONDS) * _MICROSECONDS)}")

    def _tell_alive(self) -> None:
        waits = f"\nEXTEND_TIMEOUT_USEC={_PATIENCE_SECONDS * _MICROSECONDS}" if self._starts else ""
        self._tell(f"WATCHDOG=1{waits}")

    def _tell(self, message: str) -> None:
        if self._send is not None:
            self._send(message)


def supervisor_of(environ: Mapping[str, str], reactor: Any) -> Supervisor:
    """Create a :class:`Supervisor` from the environment variables that systemd sets."""
    address = environ.get("NOTIFY_SOCKET", "")
    if address[:1] not in ("/", "@"):
        return Supervisor(None, reactor, BEAT_SECONDS)
    address = address.replace("@", "\0", 1) if address.startswith("@") else address
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC)

    def send(message: str) -> None:
        # Drop the message if the socket is full or systemd is gone. Another one follows soon.
        with suppress(OSError):
            connection.sendto(message.encode("utf-8", "backslashreplace"), socket.MSG_DONTWAIT, address)

    watchdog_seconds = int(environ.get("WATCHDOG_USEC") or 0) / _MICROSECONDS
    return Supervisor(send, reactor, min(BEAT_SECONDS, watchdog_seconds / 3 or BEAT_SECONDS))
