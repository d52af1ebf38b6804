"""One SSH connection: its key exchanges, the bounds on its input and output, and its end."""

from collections.abc import Callable
from typing import Any

from twisted.conch.ssh import transport as ssh
from twisted.conch.ssh.common import NS, getNS
from twisted.conch.ssh.keys import Key
from twisted.internet.interfaces import IDelayedCall, IPushProducer
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.auth.rate_limit import client_key
from callfs.errors import AuthenticationFailed, CallFSError
from callfs.runtime.deferreds import Signal, TaskGroup
from callfs.runtime.failure_log import log_failed
from callfs.runtime.tcp import buffered_bytes, keep_alive, underlying_socket
from callfs.sftp import diffie_hellman
from callfs.sftp.algorithms import OfferRefused, check_offer, printable
from callfs.sftp.channels import Channels
from callfs.sftp.server import CONCH_LOG, MAX_PER_CLIENT, Server
from callfs.sftp.sign_in import Login, SignIn

SIGN_IN_SECONDS = 120.0
_CHECK_SECONDS = 2.0
"""The interval at which a connection checks whether its key was revoked, and whether it can end for a shutdown."""
_STARTUP_POLL_SECONDS = 0.1
_LINGER_SECONDS = 2.0
"""How long a client has to close its side after a disconnect. Closing with unread input would send a reset."""
_SHUTDOWN_SHARE = 2 / 3
"""The part of a shutdown in which clients may close their files. The rest is for putting others into the trash."""

_MAX_PACKET_BYTES = 300 * 1024
_MAX_PACKET_BYTES_BEFORE_SIGN_IN = 35_000
_MAX_UNSENT_BYTES = 4 * 1024 * 1024
_MAX_HELD_MESSAGES = 1000
_KEY_EXCHANGE_MESSAGES = range(ssh.MSG_KEXINIT, 50)
_METHOD_MESSAGES = range(ssh.MSG_KEXDH_INIT, 50)

_log = Logger()


@implementer(IPushProducer)
class Connection(ssh.SSHServerTransport):
    """
    An SSH connection. It is a :class:`callfs.web.server.http.tls_negotiator.SiteConnection`.

    :param refuse: whether the node has too many connections.
    :param on_closed: called with the connection when it has ended.
    :ivar may_send: fires when :attr:`is_congested` may have become false.
    """

    _log = CONCH_LOG
    ourVersionString = b"SSH-2.0-CallFS"
    transport: Any

    def __init__(self, server: Server, refuse: bool, on_closed: Callable[[Any], object]) -> None:
        self.server = server
        self.client_address = ""
        self.may_send = Signal()
        self.supportedKeyExchanges = list(server.algorithms.key_exchanges)
        self.supportedCiphers = list(server.algorithms.ciphers)
        self.supportedMACs = list(server.algorithms.macs)
        self.supportedCompressions = list(server.algorithms.compressions)
        self._exchange: diffie_hellman.Exchange | None = None
        """The latest key exchange, unless its method is one of Conch's."""
        self._refuse = refuse
        self._on_closed = on_closed
        self._host_keys: dict[bytes, Key] = {}
        self._sign_in = SignIn(self)
        self._channels: Channels | None = None
        self._tasks = TaskGroup()
        self._timer: IDelayedCall | None = None
        self._release: Callable[[], None] = lambda: None
        self._expects_new_keys = self._is_paused = self._is_ending = self._is_stopping = False

    # The start and the end.

    def connectionMade(self) -> None:
        """Start the key exchange once the node is ready and the host keys are available."""
        self.client_address = getattr(self.transport.getPeer(), "host", "")
        self.transport.pauseProducing()
        self.transport.registerProducer(self, True)
        keep_alive(self.transport)
        if underlying_socket(self.transport) is not None:
            self.transport.setTcpNoDelay(True)
        self._set_timer(SIGN_IN_SECONDS, self.abort)
        self._tasks.run(self._start()).addErrback(self._task_failed)

    async def _start(self) -> None:
        server, client, refusal = self.server, client_key(self.client_address), None
        if self._refuse or not server.signing_in.acquire(client):
            refusal = "the server has too many connections; try again later"
        else:
            self._release = lambda: server.signing_in.release(client)
            while not server.is_ready():
                await deferLater(server.clock, _STARTUP_POLL_SECONDS)
            try:
                self._host_keys = await server.host_keys.by_algorithm()
            except CallFSError as error:
                refusal = f"the host key is unavailable: {error.message}"
        self.supportedPublicKeys = server.algorithms.for_host_keys(self._host_keys)
        super().connectionMade()
        self.transport.resumeProducing()
        if refusal is not None:
            self.disconnect(ssh.DISCONNECT_TOO_MANY_CONNECTIONS, refusal)

    def sendKexInit(self) -> None:
        """Offer the algorithms, unless the client is being refused. It would report a mismatch as the reason."""
        if self._host_keys:
            super().sendKexInit()

    def signed_in(self, login: Login) -> bool:
        """Start serving a user. Return false if the connection was ended instead."""
        server, user = self.server, login.principal.user
        if self._is_ending:
            return False
        if not server.connections.acquire(user):
            reason = f"{user} already has {MAX_PER_CLIENT} connections; close some first"
            self.disconnect(ssh.DISCONNECT_TOO_MANY_CONNECTIONS, reason)
            return False
        self._release()
        self._release = lambda: server.connections.release(user)
        self._set_timer(0, None)
        self._channels = Channels(self, login)
        self.setService(self._channels)
        self._tasks.run(self._watch(login, self._channels)).addErrback(self._task_failed)
        return True

    async def _watch(self, login: Login, channels: Channels) -> None:
        while not self._is_ending:
            await deferLater(self.server.clock, _CHECK_SECONDS)
            if self._is_stopping and channels.is_idle(_CHECK_SECONDS):
                self._end_for_shutdown()
            try:
                await login.refresh()
            except AuthenticationFailed as error:
                self.disconnect(ssh.DISCONNECT_BY_APPLICATION, error.message)
            except CallFSError:
                continue  # requests report an outage

    def _task_failed(self, failure: Failure) -> None:
        if not self._is_ending:
            log_failed(_log, "an SFTP connection failed", failure, event="sftp_failed")
            self.abort()

    def close_gracefully(self) -> None:
        """End the connection as soon as it is idle and has no unpublished changes, or when time runs out."""
        self._is_stopping = True
        if self._channels is None or self._channels.is_idle(_CHECK_SECONDS):
            self._end_for_shutdown()
        elif not self._is_ending:
            self._set_timer(self.server.shutdown_seconds * _SHUTDOWN_SHARE, self._end_for_shutdown)

    def _end_for_shutdown(self) -> None:
        self.disconnect(ssh.DISCONNECT_BY_APPLICATION, "the server is stopping")

    def abort(self) -> None:
        """End the connection immediately."""
        self._is_ending = True
        self.transport.abortConnection()

    def disconnect(self, code: int, reason: str) -> None:
        """End the connection with a reason that the client displays."""
        self.sendDisconnect(code, reason.encode())

    def sendDisconnect(self, reason: int, desc: bytes) -> None:
        """End the connection, and ignore all further input."""
        if not hasattr(self, "currentEncryptions"):
            self.abort()
        elif not self._is_ending:
            self.sendPacket(ssh.MSG_DISCONNECT, reason.to_bytes(4) + NS(desc) + NS(b""))
            self._close()

    def ssh_DISCONNECT(self, packet: bytes) -> None:
        """Handle the client's end of the connection."""
        self._close()

    def _close(self) -> None:
        """Send the remaining output, and wait briefly for the client to close its side."""
        self._is_ending = True
        self.transport.unregisterProducer()  # a paused producer would keep the transport from closing
        self.transport.loseWriteConnection()
        seconds = _LINGER_SECONDS
        if self._is_stopping:
            seconds = min(seconds, self.server.shutdown_seconds * (1 - _SHUTDOWN_SHARE) / 4)
        self._set_timer(seconds, self.abort)

    def connectionLost(self, reason: Failure | None = None) -> None:
        """End the sessions."""
        self._is_ending = True
        self._set_timer(0, None)
        self._tasks.stop()
        self._release()
        super().connectionLost(reason)
        self._on_closed(self)

    def _set_timer(self, seconds: float, action: Callable[[], None] | None) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None if action is None else self.server.clock.callLater(seconds, action)

    # Input.

    def dataReceived(self, data: bytes) -> None:
        """Handle input. Conch raises an error of any type for a malformed message."""
        if self._is_ending:
            return
        try:
            super().dataReceived(data)
        except OfferRefused as refusal:
            self._log_refusal(refusal)
            self.disconnect(ssh.DISCONNECT_KEY_EXCHANGE_FAILED, str(refusal))
        except Exception as error:
            _log.debug("invalid SSH message: {error}", event="sftp_protocol_error", error=type(error).__name__)
            self.disconnect(ssh.DISCONNECT_PROTOCOL_ERROR, "a message is malformed or unexpected")
        if len(self.buf) > (_MAX_PACKET_BYTES_BEFORE_SIGN_IN if self._channels is None else _MAX_PACKET_BYTES):
            self.disconnect(ssh.DISCONNECT_PROTOCOL_ERROR, "a packet is too large")

    def _log_refusal(self, refusal: OfferRefused) -> None:
        server, now = self.server, self.server.clock.seconds()
        if server.logged_offers.take(self.client_address, now) or server.all_logged_offers.take("", now):
            return
        _log.warn(
            "refused {client} at {client_address}: {reason}. It offered {offer}",
            event="sftp_offer_refused",
            client=printable(self.otherVersionString),
            client_address=self.client_address,
            reason=str(refusal),
            offer=refusal.offer,
        )

    def dispatchMessage(self, messageNum: int, payload: bytes) -> None:
        """Handle a message, if it is allowed in the current state. Conch accepts every message at any time."""
        if self._is_ending:
            return
        if self.ignoreNextPacket and messageNum in _METHOD_MESSAGES:  # the client has guessed the wrong method
            self.ignoreNextPacket = False
        elif not self._is_expected(messageNum):
            self.disconnect(ssh.DISCONNECT_PROTOCOL_ERROR, f"message {messageNum} is unexpected")
        elif messageNum in _METHOD_MESSAGES and self._exchange is not None:
            reply = self._exchange.receive(messageNum, payload)
            self.sendPacket(reply.number, reply.payload)
            if reply.result is not None:
                self._keySetup(*reply.result)
        else:
            super().dispatchMessage(messageNum, payload)

    def _is_expected(self, number: int) -> bool:
        is_encrypted = self.isEncrypted("both")
        if number not in _KEY_EXCHANGE_MESSAGES:
            return is_encrypted or number < ssh.MSG_SERVICE_REQUEST
        if number == ssh.MSG_NEWKEYS or self._expects_new_keys:
            return number == ssh.MSG_NEWKEYS and self._expects_new_keys
        if number == ssh.MSG_KEXINIT:
            return not self._is_exchanging_keys and (self._channels is not None or not is_encrypted)
        if self._exchange is not None:
            return number in self._exchange.expected
        return number == ssh.MSG_KEXDH_INIT and self._is_exchanging_keys

    @property
    def _is_exchanging_keys(self) -> bool:
        return bool(self._keyExchangeState == self._KEY_EXCHANGE_PROGRESSING)

    def ssh_KEXINIT(self, packet: bytes) -> None:
        """Start a key exchange. Conch sets its state correctly only for the first one."""
        algorithms = self.server.algorithms
        check_offer(packet, algorithms, self._host_keys)
        super().ssh_KEXINIT(packet)
        self._keyExchangeState = self._KEY_EXCHANGE_PROGRESSING
        self._exchange = None
        if self.kexAlg in diffie_hellman.METHODS:
            greetings = (
                self.otherVersionString,
                self.ourVersionString,
                self.otherKexInitPayload,
                self.ourKexInitPayload,
            )
            self._exchange = diffie_hellman.Exchange(
                self.kexAlg,
                b"".join(map(NS, greetings)),
                self._host_keys[self.keyAlg],
                self.keyAlg,
                algorithms.min_group_bits,
            )

    def _getKey(self, c: bytes, sharedSecret: bytes, exchangeHash: bytes) -> bytes:
        if self._exchange is None:
            return super()._getKey(c, sharedSecret, exchangeHash)
        assert self.sessionID is not None
        return self._exchange.derive_key(c, sharedSecret, exchangeHash, self.sessionID)

    def _getHostKeys(self, keyAlg: bytes) -> tuple[Key, Key]:
        return self._host_keys[keyAlg].public(), self._host_keys[keyAlg]

    def _keySetup(self, sharedSecret: bytes, exchangeHash: bytes) -> None:
        super()._keySetup(sharedSecret, exchangeHash)
        self._expects_new_keys = True

    def ssh_NEWKEYS(self, packet: bytes) -> None:
        """Complete a key exchange."""
        self._expects_new_keys = False
        super().ssh_NEWKEYS(packet)
        self.may_send.fire()

    def sendExtInfo(self, extensions: object) -> None:
        """Announce the algorithms for users' keys. Conch would announce those of the host keys."""
        super().sendExtInfo([(b"server-sig-algs", b",".join(self.server.algorithms.signatures))])

    def ssh_SERVICE_REQUEST(self, packet: bytes) -> None:
        """Start the sign-in. Some clients repeat this request before each attempt."""
        if getNS(packet)[0] != SignIn.name or self._channels is not None:
            self.disconnect(ssh.DISCONNECT_SERVICE_NOT_AVAILABLE, "this service is not available")
            return
        self.sendPacket(ssh.MSG_SERVICE_ACCEPT, NS(SignIn.name))
        if self.service is None:
            self.setService(self._sign_in)

    # Output.

    @property
    def is_congested(self) -> bool:
        """Whether more output would only be buffered."""
        return self._is_paused or self._is_exchanging_keys

    def sendPacket(self, messageType: int, payload: bytes) -> None:
        """Send a message. A client that provokes replies without reading them is disconnected."""
        if self._is_ending:
            return
        super().sendPacket(messageType, payload)
        if self.is_congested and (
            buffered_bytes(self.transport) > _MAX_UNSENT_BYTES
            or len(self._blockedByKeyExchange or ()) > _MAX_HELD_MESSAGES
        ):
            self.abort()

    def pauseProducing(self) -> None:
        """Note that the socket's buffer is full."""
        self._is_paused = True

    def resumeProducing(self) -> None:
        """Note that the socket's buffer is empty."""
        self._is_paused = False
        self.may_send.fire()

    def stopProducing(self) -> None:
        """Do nothing, because :meth:`connectionLost` follows."""
