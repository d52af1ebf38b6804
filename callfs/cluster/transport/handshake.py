"""
The handshake in which two peers exchange identities and prove that they know the internal secret.

=======================  ==================  ===================================================================
Sender                   Message             Contents
=======================  ==================  ===================================================================
dialer                   :class:`Hello`      its format, its identity, the target node, a nonce
acceptor                 :class:`Challenge`  its identity, a nonce
dialer                   :class:`Proof`      HMAC(secret, "dialer", Hello, Challenge)
acceptor                 :class:`Proof`      HMAC(secret, "acceptor", Hello, Challenge)
acceptor, on failure     :class:`Refusal`    the reason
=======================  ==================  ===================================================================

Each proof covers every byte of the first two messages, which binds it to both nonces and to the node, disk and
cluster IDs. It also includes the sender's role. A proof therefore cannot be reflected to its sender or replayed in
another handshake. The dialer authenticates first, so an unauthenticated client receives nothing that would let it
guess the secret offline.

If several secrets are configured, all are accepted. The dialer uses the first, and the acceptor uses the one that
the dialer used. A secret can therefore be rotated one node at a time.
"""

import hashlib
import hmac
from collections.abc import Callable, Sequence

import msgspec

from callfs import formats
from callfs.cluster.interfaces import PeerIdentity

HANDSHAKE_FRAME_BYTES = 8192
"""The maximum frame size until both sides are authenticated."""

NONCE_BYTES = 32

ADDRESS_REFUSED = "address"
"""The reason code for a dialer whose secret is not accepted from its IP address."""

Admit = Callable[[PeerIdentity], str | None]
"""A function that returns a reason code to reject an authenticated peer, or ``None`` to admit it."""

_MAGIC = "callfs-raft"
_ACCEPTOR = b"callfs raft acceptor\0"
_DIALER = b"callfs raft dialer\0\0\0"


class _Message(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    pass


class Hello(_Message, frozen=True, array_like=True, forbid_unknown_fields=True, tag=1):
    """
    The dialer's first message. Its layout is the same in all formats, so that a refusal can name the reason.

    :param lowest_format: the start of the range of formats that the dialer speaks, which is only its own.
    :param target: the node that it expects, or an empty string for any node.
    """

    magic: str
    lowest_format: int
    highest_format: int
    identity: PeerIdentity
    target: str
    nonce: bytes


class Challenge(_Message, frozen=True, array_like=True, forbid_unknown_fields=True, tag=2):
    """The acceptor's first message."""

    identity: PeerIdentity
    nonce: bytes


class Proof(_Message, frozen=True, array_like=True, forbid_unknown_fields=True, tag=3):
    """A proof that the sender knows the secret."""

    mac: bytes


class Refusal(_Message, frozen=True, array_like=True, forbid_unknown_fields=True, tag=4):
    """The acceptor's final message if it refuses. ``reason`` is a code of :class:`HandshakeRefused`."""

    reason: str


_DECODER = msgspec.msgpack.Decoder(Hello | Challenge | Proof | Refusal)
_encode = msgspec.msgpack.Encoder().encode


class HandshakeRefused(Exception):
    """
    The handshake failed.

    :param reason: ``malformed``, ``version``, ``secret``, ``node`` (a different node is at this address), ``self``
        (the peer is this node), ``cluster`` (the peer belongs to another cluster), ``certificate`` (the certificate
        is for another node), :data:`ADDRESS_REFUSED`, or a code from the acceptor's ``admit`` function.
    :param by_peer: whether the other side refused, rather than this one.
    """

    def __init__(self, reason: str, *, by_peer: bool = False) -> None:
        prefix = "the other side refused the raft handshake" if by_peer else "the raft handshake was refused"
        super().__init__(f"{prefix}: {reason}")
        self.reason = reason
        self.by_peer = by_peer


def _decode(body: bytes) -> Hello | Challenge | Proof | Refusal:
    try:
        message: Hello | Challenge | Proof | Refusal = _DECODER.decode(body)
    except msgspec.DecodeError, msgspec.ValidationError, UnicodeDecodeError, RecursionError:
        raise HandshakeRefused("malformed") from None
    return message


def _mac(secret: bytes, role: bytes, hello: bytes, challenge: bytes) -> bytes:
    transcript = b"".join((role, len(hello).to_bytes(4, "big"), hello, challenge))
    return hmac.digest(secret, transcript, hashlib.sha256)


def _verify_proof(secrets: Sequence[bytes], role: bytes, hello: bytes, challenge: bytes, mac: bytes) -> bytes:
    """
    Return the secret that produced the proof.

    Every secret is compared, each in constant time, so that timing does not reveal which one matched.

    :raises HandshakeRefused: no secret matches.
    """
    matching = [secret for secret in secrets if hmac.compare_digest(_mac(secret, role, hello, challenge), mac)]
    if not matching:
        raise HandshakeRefused("secret")
    return matching[0]


def _check_compatible(own: PeerIdentity, other: PeerIdentity) -> None:
    if other.node_id == own.node_id or other.disk_id == own.disk_id:
        raise HandshakeRefused("self")
    if own.cluster_id and other.cluster_id and own.cluster_id != other.cluster_id:
        raise HandshakeRefused("cluster")


def _check_admitted(admit: Admit, peer: PeerIdentity) -> None:
    reason = admit(peer)
    if reason is not None:
        raise HandshakeRefused(reason)


class Dialer:
    """
    The dialer's side of the handshake.

    :param identity: this node's identity.
    :param target: the expected node, or an empty string for any node.
    :param secrets: one or more accepted secrets. The first is used for the proof.
    :param nonce: :data:`NONCE_BYTES` random bytes.
    :param admit: decides whether to admit the authenticated peer.
    :ivar peer: the peer's identity, once :meth:`received` has authenticated it.
    """

    def __init__(
        self, identity: PeerIdentity, target: str, secrets: Sequence[bytes], nonce: bytes, admit: Admit
    ) -> None:
        self.peer: PeerIdentity | None = None
        self._admit = admit
        self._identity = identity
        self._target = target
        self._secrets = tuple(secrets)
        self._hello = _encode(Hello(_MAGIC, identity.format, identity.format, identity, target, nonce))
        self._challenge: bytes | None = None
        self._claimed: PeerIdentity | None = None

    def hello(self) -> bytes:
        """Return the first message."""
        return self._hello

    def received(self, body: bytes) -> bytes | None:
        """
        Process the acceptor's next message.

        :return: the next message to send, or ``None`` once :attr:`peer` is authenticated.
        :raises HandshakeRefused: the handshake failed, and the caller must close the connection.
        """
        message = _decode(body)
        if isinstance(message, Refusal):
            raise HandshakeRefused(message.reason[:64], by_peer=True)
        if isinstance(message, Challenge) and self._challenge is None:
            return self._handle_challenge(message, body)
        if isinstance(message, Proof) and self._challenge is not None:
            self._finish(message)
            return None
        raise HandshakeRefused("malformed")

    def _handle_challenge(self, challenge: Challenge, body: bytes) -> bytes:
        if len(challenge.nonce) != NONCE_BYTES or not challenge.identity.is_plausible():
            raise HandshakeRefused("malformed")
        self._challenge = body
        self._claimed = challenge.identity
        return _encode(Proof(_mac(self._secrets[0], _DIALER, self._hello, body)))

    def _finish(self, proof: Proof) -> None:
        assert self._challenge is not None
        assert self._claimed is not None
        _verify_proof(self._secrets, _ACCEPTOR, self._hello, self._challenge, proof.mac)
        _check_compatible(self._identity, self._claimed)
        if self._target not in ("", self._claimed.node_id):
            raise HandshakeRefused("node")
        _check_admitted(self._admit, self._claimed)
        self.peer = self._claimed


class Acceptor:
    """
    The acceptor's side of the handshake.

    :param identity: this node's identity.
    :param secrets: one or more accepted secrets.
    :param nonce: :data:`NONCE_BYTES` random bytes.
    :param admit: decides whether to admit the authenticated peer.
    :ivar peer: the peer's identity, once it is authenticated and admitted.
    """

    def __init__(
        self,
        identity: PeerIdentity,
        secrets: Sequence[bytes],
        nonce: bytes,
        admit: Admit,
    ) -> None:
        self.peer: PeerIdentity | None = None
        self._identity = identity
        self._secrets = tuple(secrets)
        self._nonce = nonce
        self._admit = admit
        self._hello: Hello | None = None
        self._transcript = (b"", b"")

    def received(self, body: bytes) -> bytes:
        """
        Process the dialer's next message.

        :return: the next message to send. It is the final one if :attr:`peer` is now set.
        :raises HandshakeRefused: the handshake failed. The caller must send :func:`encode_refusal` and close the
            connection.
        """
        message = _decode(body)
        if isinstance(message, Hello) and self._hello is None:
            return self._challenge(message, body)
        if isinstance(message, Proof) and self._hello is not None and self.peer is None:
            return self._finish(self._hello, message)
        raise HandshakeRefused("malformed")

    def proven_secret(self, body: bytes) -> bytes | None:
        """
        Return the secret with which the dialer's next message authenticates it, without processing that message.

        :return: ``None`` if the message is not a proof that is due.
        :raises HandshakeRefused: like :meth:`received`.
        """
        message = _decode(body)
        if not isinstance(message, Proof) or self._hello is None:
            return None
        return _verify_proof(self._secrets, _DIALER, *self._transcript, message.mac)

    def _challenge(self, hello: Hello, body: bytes) -> bytes:
        if hello.magic != _MAGIC or len(hello.nonce) != NONCE_BYTES or not hello.identity.is_plausible():
            raise HandshakeRefused("malformed")
        if not formats.is_current(hello.highest_format):
            raise HandshakeRefused("version")
        self._hello = hello
        challenge = _encode(Challenge(self._identity, self._nonce))
        self._transcript = (body, challenge)
        return challenge

    def _finish(self, hello: Hello, proof: Proof) -> bytes:
        secret = _verify_proof(self._secrets, _DIALER, *self._transcript, proof.mac)
        if hello.target not in ("", self._identity.node_id):
            raise HandshakeRefused("node")
        _check_compatible(self._identity, hello.identity)
        _check_admitted(self._admit, hello.identity)
        self.peer = hello.identity
        return _encode(Proof(_mac(secret, _ACCEPTOR, *self._transcript)))


def encode_refusal(error: HandshakeRefused) -> bytes:
    """Encode the acceptor's refusal message."""
    return _encode(Refusal(error.reason))
