"""User authentication (RFC 4252) with a registered public key, or with an API key as the password."""

from collections import deque
from contextlib import suppress
from typing import Any

from twisted.conch.ssh import transport as ssh
from twisted.conch.ssh.common import NS, getNS
from twisted.conch.ssh.keys import Key
from twisted.conch.ssh.service import SSHService
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from callfs.errors import AuthenticationFailed, CallFSError, RateLimited
from callfs.model import Principal
from callfs.sftp.algorithms import LEGACY, LEGACY_ADVICE, printable
from callfs.sftp.packets import Malformed, Reader
from callfs.sftp.server import CONCH_LOG, Server

MAX_ATTEMPTS = 20
"""Maximum number of requests per connection. An agent offers each of its keys in turn."""

_REQUEST, _FAILURE, _SUCCESS, _KEY_IS_ACCEPTABLE = 50, 51, 52, 60
_NEXT_SERVICE = b"ssh-connection"

_log = Logger()


class Login:
    """
    A user who has signed in.

    :param api_key: the password, or ``None`` after a sign-in with a public key.
    """

    def __init__(self, server: Server, principal: Principal, api_key: str | None) -> None:
        self.principal = principal
        self._server = server
        self._api_key = api_key

    async def refresh(self) -> None:
        """
        Update the principal's permissions.

        :raises AuthenticationFailed: the key was revoked or has expired, or its user was disabled.
        """
        server, old, current = self._server, self.principal, None
        if self._api_key is None:
            current = await server.filesystem.users.resolve(old.user, old.key_id)
        else:
            with suppress(AuthenticationFailed):
                current = await server.authenticator.authenticate(self._api_key, None)
        if current is None or current.user != old.user:
            raise AuthenticationFailed("the key was revoked or has expired, or its user was disabled")
        self.principal = current


class SignIn(SSHService):
    """
    The authentication service of a :class:`callfs.sftp.transport.Connection`. It handles requests in order.

    Each wrong password or signature counts as a failure. Unknown public keys count as one failure, and only if the
    connection ends without a sign-in.
    """

    _log = CONCH_LOG
    name = b"ssh-userauth"

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._server: Server = connection.server
        self._requests: deque[bytes] = deque()
        self._attempts = 0
        self._is_over = False
        self._key_refusal: str | None = None
        """Why the public keys were refused. The reason for a registered key takes precedence."""

    def packetReceived(self, messageNum: int, packet: bytes) -> None:
        """Queue a request."""
        self._attempts += 1
        if messageNum != _REQUEST:
            self._end(ssh.DISCONNECT_PROTOCOL_ERROR, "sign in first")
        elif self._attempts > MAX_ATTEMPTS:
            reason = "too many attempts; select the right key, in OpenSSH with -i FILE -o IdentitiesOnly=yes"
            self._end(ssh.DISCONNECT_NO_MORE_AUTH_METHODS_AVAILABLE, reason)
        else:
            self._requests.append(packet)
            if len(self._requests) == 1:
                Deferred.fromCoroutine(self._handle_requests())

    def serviceStopped(self) -> None:
        """Count the unknown keys of a connection that has not signed in."""
        self._is_over = True
        if self._key_refusal is not None:
            self._log_failure(self._key_refusal)
            with suppress(RateLimited):
                self._server.authenticator.count_failure(self._connection.client_address)

    def _end(self, code: int, reason: str) -> None:
        self._is_over = True
        self._connection.disconnect(code, reason)

    async def _handle_requests(self) -> None:
        try:
            while self._requests and not self._is_over:
                await self._handle(self._requests[0])
                self._requests.popleft()
        except Malformed:
            self._end(ssh.DISCONNECT_PROTOCOL_ERROR, "the authentication request is malformed")
        except CallFSError as error:
            self._end(ssh.DISCONNECT_NO_MORE_AUTH_METHODS_AVAILABLE, error.message)
        except Exception:
            _log.failure("an SFTP sign-in failed unexpectedly", event="sftp_failed")
            self._end(ssh.DISCONNECT_BY_APPLICATION, "internal error")

    async def _handle(self, packet: bytes) -> None:
        request = Reader(packet)
        user, service, method = request.string().decode(errors="replace"), request.string(), request.string()
        if not user or service != _NEXT_SERVICE or method not in (b"password", b"publickey"):
            self._refuse()
        elif method == b"password":
            await self._try_password(user, request)
        else:
            await self._try_public_key(user, request, packet)

    async def _try_password(self, user: str, request: Reader) -> None:
        is_change, key = request.boolean(), request.string().decode(errors="replace").strip()
        authenticator, address = self._server.authenticator, self._connection.client_address
        principal = None if is_change else await authenticator.verify_key(user, key, address)
        if principal is None:
            self._log_failure("the password is not an API key of this user")
            self._refuse()
        else:
            self._accept(principal, key)

    async def _try_public_key(self, user: str, request: Reader, packet: bytes) -> None:
        is_signed, algorithm, blob = request.boolean(), request.string(), request.string()
        authenticator, address = self._server.authenticator, self._connection.client_address
        principal = await authenticator.find_ssh_key(user, blob, address)
        if principal is None:
            if self._key_refusal is None:
                self._key_refusal = f"no public key that the client offered is registered for {user[:64]!r}"
            self._refuse()
        elif algorithm not in self._server.algorithms.signatures:
            self._key_refusal = _algorithm_refusal(user, algorithm)
            self._refuse()
        elif not is_signed:
            self._connection.sendPacket(_KEY_IS_ACCEPTABLE, NS(algorithm) + NS(blob))
        else:
            signed = NS(self._connection.sessionID) + bytes([_REQUEST]) + packet[: request.position]
            if _is_authentic(blob, algorithm, request.string(), signed):
                authenticator.note_use(principal)
                self._accept(principal, None)
            else:
                self._log_failure("the signature is invalid")
                authenticator.count_failure(address)
                self._refuse()

    def _refuse(self) -> None:
        self._connection.sendPacket(_FAILURE, NS(b"publickey,password") + b"\0")

    def _accept(self, principal: Principal, api_key: str | None) -> None:
        if self._is_over:
            return
        self._key_refusal, self._is_over = None, True
        if self._connection.signed_in(Login(self._server, principal, api_key)):
            self._connection.sendPacket(_SUCCESS, b"")
            _log.info(
                "{user} signed in from {client_address}",
                event="signed_in",
                user=principal.user,
                method="sftp_public_key" if api_key is None else "sftp_password",
                key_id=principal.key_id,
                client_address=self._connection.client_address,
            )

    def _log_failure(self, reason: str) -> None:
        _log.warn(
            "a sign-in from {client_address} failed: {reason}",
            event="sign_in_failed",
            client_address=self._connection.client_address,
            reason=reason,
        )


def _algorithm_refusal(user: str, algorithm: bytes) -> str:
    problem = f"the key of {user[:64]!r} is registered, but the client signs with {printable(algorithm)}"
    if algorithm in LEGACY.signatures:
        return f"{problem}, which uses SHA-1; use an ECDSA key, {LEGACY_ADVICE}"
    return f"{problem}, which is not supported"


def _is_authentic(blob: bytes, algorithm: bytes, signature: bytes, data: bytes) -> bool:
    """Verify a signature. Conch trusts the algorithm that the signature names, which could be one with SHA-1."""
    try:
        key = Key.fromString(blob, "blob")
        is_allowed = getNS(signature)[0] == algorithm and algorithm in key.supportedSignatureAlgorithms()
        return is_allowed and bool(key.verify(signature, data))
    except Exception:  # Conch raises an error of any type for a malformed signature
        return False
