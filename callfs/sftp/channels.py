"""
The channels of a connection (RFC 4254). A channel can only be a session that runs the SFTP subsystem.

A session handles its requests one at a time, in order. Its window opens only as they are handled, and it handles
the next one only when the reply has left, so its memory is bounded in both directions.
"""

import struct
from typing import Any

from twisted.conch.ssh import connection as ssh
from twisted.conch.ssh.channel import SSHChannel
from twisted.conch.ssh.common import NS, getNS
from twisted.conch.ssh.transport import DISCONNECT_BY_APPLICATION
from twisted.internet.task import deferLater
from twisted.logger import Logger

from callfs.errors import AuthenticationFailed, CallFSError
from callfs.runtime.deferreds import Signal
from callfs.runtime.tcp import send_now, underlying_socket
from callfs.sftp.packets import MAX_PACKET_BYTES, Malformed
from callfs.sftp.requests import Requests
from callfs.sftp.server import CONCH_LOG, MAX_PER_CLIENT, Server
from callfs.sftp.session_memory import MIN_WINDOW_BYTES, SessionMemory
from callfs.sftp.sign_in import Login

MAX_CHANNELS = 10

_MAX_MESSAGE_BYTES = 32 * 1024
_REQUESTS_PER_TURN = 16
"""The number of requests after which a session lets the reactor serve other clients, even if none had to wait."""
_ONLY_SFTP = "This server offers only SFTP. It has no shell, commands or forwarding."
_SIGN_IN_REQUEST = 50

_log = Logger()


class Channels(ssh.SSHConnection):
    """The connection service of a :class:`callfs.sftp.transport.Connection`. Conch refuses its global requests."""

    _log = CONCH_LOG

    def __init__(self, connection: Any, login: Login) -> None:
        super().__init__()
        self._connection = connection
        self._login = login

    def is_idle(self, seconds: float) -> bool:
        """Return whether no session has unpublished changes, or has had a request within ``seconds``."""
        return all(session.is_idle(seconds) for session in self.channels.values())

    def packetReceived(self, messageNum: int, packet: bytes) -> None:
        """Handle a message. Sign-in requests that were sent before the first one succeeded are ignored."""
        if messageNum != _SIGN_IN_REQUEST:
            super().packetReceived(messageNum, packet)

    def ssh_CHANNEL_OPEN(self, packet: bytes) -> None:
        """Open a session, or refuse the channel with a reason."""
        kind, rest = getNS(packet)
        if kind != _Session.name:
            code, reason = ssh.OPEN_ADMINISTRATIVELY_PROHIBITED, _ONLY_SFTP
        elif len(self.channels) >= MAX_CHANNELS:
            code, reason = ssh.OPEN_RESOURCE_SHORTAGE, f"A connection can have {MAX_CHANNELS} sessions."
        else:
            super().ssh_CHANNEL_OPEN(packet)
            return
        self._connection.sendPacket(ssh.MSG_CHANNEL_OPEN_FAILURE, rest[:4] + code.to_bytes(4) + NS(reason) + NS(""))

    def channel_session(self, window: int, max_packet: int, _data: bytes) -> _Session:
        """Create a session. Conch calls this."""
        return _Session(self._connection, self._login, window, max_packet)

    def gotGlobalRequest(self, requestType: bytes, data: bytes) -> bool:
        """Refuse every global request, such as remote forwarding."""
        return False


class _Session(SSHChannel):
    _log = CONCH_LOG
    name = b"session"
    conn: Channels

    def __init__(self, connection: Any, login: Login, window: int, max_packet: int) -> None:
        super().__init__(MIN_WINDOW_BYTES, _MAX_MESSAGE_BYTES, window, max(1, min(max_packet, _MAX_MESSAGE_BYTES)))
        self._connection = connection
        self._server: Server = connection.server
        self._login = login
        self._requests: Requests | None = None
        self._input = bytearray()
        self._has_input = Signal()
        self._memory = SessionMemory(
            self._server.memory,
            self._server.clock.seconds,
            underlying_socket(connection.transport),
        )
        self._is_started = self._is_at_end = self._is_busy = False
        self._active_seconds = self._server.clock.seconds()

    def is_idle(self, seconds: float) -> bool:
        if self._requests is None:
            return True
        is_recent = self._requests.has_handles and self._server.clock.seconds() < self._active_seconds + seconds
        return not (self._is_busy or is_recent or self._requests.has_changes)

    def channelOpen(self, specificData: bytes) -> None:
        self.localWindowSize = 0  # keeps Conch from opening the window as soon as data arrives

    def requestReceived(self, requestType: bytes, data: bytes) -> bool:
        """Start the SFTP subsystem. A shell or command is accepted only to tell the user why it fails."""
        if self._is_started or requestType not in (b"subsystem", b"exec", b"shell"):
            return False
        self._is_started = True
        is_sftp = requestType == b"subsystem" and getNS(data)[0] == b"sftp"
        self._server.background.run(self._run(is_sftp))
        return True

    def dataReceived(self, data: bytes) -> None:
        if not self.localClosed:  # Conch drops excess data and closes the channel, but delivers what follows
            self._input += data
            if self._requests is not None:
                self._requests.presence.note_input()
            self._has_input.fire()

    def extReceived(self, dataType: int, data: bytes) -> None:
        """Ignore extended data, which only a server has reason to send."""

    def eofReceived(self) -> None:
        self._is_at_end = True
        if self._requests is not None:
            self._requests.presence.has_left = True
        self._has_input.fire()

    def closeReceived(self) -> None:
        self.conn.sendClose(self)

    def closed(self) -> None:
        self.eofReceived()
        self._connection.may_send.fire()

    def addWindowBytes(self, data: int) -> None:
        self.remoteWindowLeft += data
        self._connection.may_send.fire()

    async def _run(self, is_sftp: bool) -> None:
        server, user = self._server, self._login.principal.user
        await deferLater(server.clock, 0)  # the reply to the channel request comes first
        if not is_sftp:
            self._exit(_ONLY_SFTP)
        elif not server.sessions.acquire(user):
            self._exit(f"{user} already has {MAX_PER_CLIENT} SFTP sessions; close some first.")
        else:
            connection = self._connection
            requests = Requests(server, self._login, connection.client_address, connection.otherVersionString)
            self._requests, requests.presence.has_left = requests, self._is_at_end
            try:
                problem = await self._serve(requests)
            finally:
                server.sessions.release(user)
                self._memory.set_open_files(has_files=False, is_writing=False)
                await requests.close()
            self._exit(problem)

    async def _serve(self, requests: Requests) -> str | None:
        """
        Handle requests until the input ends, and return what was wrong with it, if anything.

        Requests that have arrived are handled even after a disconnect. sshfs does not wait for a file to close.
        """
        count = 0
        try:
            while (packet := await self._receive()) is not None:
                self._is_busy = True
                await self._send(await self._handle(requests, packet))
                del packet  # an idle session would keep its last write
                self._is_busy, self._active_seconds = False, self._server.clock.seconds()
                count += 1
                if not count % _REQUESTS_PER_TURN:
                    await deferLater(self._server.clock, 0)
        except Malformed as error:
            return f"Invalid SFTP packet: {error}."
        except AuthenticationFailed as error:
            self._connection.disconnect(DISCONNECT_BY_APPLICATION, error.message)
            return error.message
        except CallFSError as error:
            return error.message
        except Exception:
            _log.failure("an SFTP session failed", event="sftp_failed")
            return "Internal error; the cause is in the server's log."
        return None

    async def _handle(self, requests: Requests, packet: bytes) -> bytes:
        reply = await requests.handle(packet, needs_reply=not self.localClosed)
        self._memory.set_open_files(requests.has_files, requests.is_writing)
        self._open_window()  # before the reply to an open request, so that an upload loses no round trip
        return reply

    def _open_window(self) -> None:
        if credit := self._memory.take_credit():
            self.conn.adjustWindow(self, credit)

    async def _receive(self) -> bytes | None:
        received = self._input
        while len(received) < 4 or len(received) < 4 + self._next_length():
            if self._is_at_end:
                return None
            await self._has_input.wait()
        end = 4 + self._next_length()
        with memoryview(received) as view:
            packet = bytes(view[4:end])
        del received[:end]
        self._memory.note_consumed(end)
        self._open_window()
        return packet

    def _next_length(self) -> int:
        length: int = struct.unpack_from(">I", self._input)[0]
        if length > MAX_PACKET_BYTES:
            raise Malformed(f"it is longer than {MAX_PACKET_BYTES} bytes")
        return length

    async def _send(self, data: bytes) -> None:
        connection, offset = self._connection, 0
        while offset < len(data) and not self.localClosed:
            if connection.is_congested or not self.remoteWindowLeft:
                await connection.may_send.wait()
                continue
            part = data[offset : offset + min(self.remoteMaxPacket, self.remoteWindowLeft)]
            offset += len(part)
            self.remoteWindowLeft -= len(part)
            self.conn.sendData(self, part)
        if not self._input and not connection.is_congested:  # the client probably waits for this reply
            send_now(connection.transport)

    def _exit(self, problem: str | None) -> None:
        """End the session like a program, with an exit status and a message on its standard error."""
        if problem is not None:
            message = f"{problem}\r\n".encode()[: min(self.remoteWindowLeft, self.remoteMaxPacket)]
            self.conn.sendExtendedData(self, ssh.EXTENDED_DATA_STDERR, message)
        self.conn.sendEOF(self)
        self.conn.sendRequest(self, b"exit-status", int(problem is not None).to_bytes(4))
        self.conn.sendClose(self)
