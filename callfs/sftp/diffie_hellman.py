"""
The Diffie-Hellman key exchanges over finite fields (RFC 4253, 4419 and 8268), without I/O.

Conch lacks the fixed groups with SHA-2, and ignores the client's bounds in a group exchange.

An exchange runs on the reactor thread. It takes a few milliseconds, like an RSA signature, because the groups have
at most 4096 bits.
"""

import hashlib
import secrets
import struct
from typing import NamedTuple

from cryptography.hazmat.primitives.asymmetric import dh
from twisted.conch.ssh import transport as ssh
from twisted.conch.ssh.common import MP, NS, getMP
from twisted.conch.ssh.keys import Key

from callfs.sftp.algorithms import DEFAULT, OfferRefused

METHODS: dict[bytes, tuple[str, int | None]] = {
    b"diffie-hellman-group-exchange-sha256": ("sha256", None),
    b"diffie-hellman-group-exchange-sha1": ("sha1", None),
    b"diffie-hellman-group16-sha512": ("sha512", 4096),
    b"diffie-hellman-group14-sha256": ("sha256", 2048),
    b"diffie-hellman-group14-sha1": ("sha1", 2048),
    b"diffie-hellman-group1-sha1": ("sha1", 1024),
}
"""The hash of each method, and the size of its group unless the client requests one."""

_MAX_KEY_BYTES = 64
_MIN_NAMED_BITS = 2048
"""The size of the smallest group that OpenSSL knows."""
_GENERATOR = 2
_PRIMES = {
    1024: int(
        "FFFFFFFFFFFFFFFFC90FDAA22168C234C4C6628B80DC1CD129024E088A67CC74020BBEA63B139B22514A08798E3404DDEF9519B3"
        "CD3A431B302B0A6DF25F14374FE1356D6D51C245E485B576625E7EC6F44C42E9A637ED6B0BFF5CB6F406B7EDEE386BFB5A899FA5"
        "AE9F24117C4B1FE649286651ECE65381FFFFFFFFFFFFFFFF",
        16,
    ),
    2048: int(
        "FFFFFFFFFFFFFFFFC90FDAA22168C234C4C6628B80DC1CD129024E088A67CC74020BBEA63B139B22514A08798E3404DDEF9519B3"
        "CD3A431B302B0A6DF25F14374FE1356D6D51C245E485B576625E7EC6F44C42E9A637ED6B0BFF5CB6F406B7EDEE386BFB5A899FA5"
        "AE9F24117C4B1FE649286651ECE45B3DC2007CB8A163BF0598DA48361C55D39A69163FA8FD24CF5F83655D23DCA3AD961C62F356"
        "208552BB9ED529077096966D670C354E4ABC9804F1746C08CA18217C32905E462E36CE3BE39E772C180E86039B2783A2EC07A28F"
        "B5C55DF06F4C52C9DE2BCBF6955817183995497CEA956AE515D2261898FA051015728E5A8AACAA68FFFFFFFFFFFFFFFF",
        16,
    ),
    3072: int(
        "FFFFFFFFFFFFFFFFC90FDAA22168C234C4C6628B80DC1CD129024E088A67CC74020BBEA63B139B22514A08798E3404DDEF9519B3"
        "CD3A431B302B0A6DF25F14374FE1356D6D51C245E485B576625E7EC6F44C42E9A637ED6B0BFF5CB6F406B7EDEE386BFB5A899FA5"
        "AE9F24117C4B1FE649286651ECE45B3DC2007CB8A163BF0598DA48361C55D39A69163FA8FD24CF5F83655D23DCA3AD961C62F356"
        "208552BB9ED529077096966D670C354E4ABC9804F1746C08CA18217C32905E462E36CE3BE39E772C180E86039B2783A2EC07A28F"
        "B5C55DF06F4C52C9DE2BCBF6955817183995497CEA956AE515D2261898FA051015728E5A8AAAC42DAD33170D04507A33A85521AB"
        "DF1CBA64ECFB850458DBEF0A8AEA71575D060C7DB3970F85A6E1E4C7ABF5AE8CDB0933D71E8C94E04A25619DCEE3D2261AD2EE6B"
        "F12FFA06D98A0864D87602733EC86A64521F2B18177B200CBBE117577A615D6C770988C0BAD946E208E24FA074E5AB3143DB5BFC"
        "E0FD108E4B82D120A93AD2CAFFFFFFFFFFFFFFFF",
        16,
    ),
    4096: int(
        "FFFFFFFFFFFFFFFFC90FDAA22168C234C4C6628B80DC1CD129024E088A67CC74020BBEA63B139B22514A08798E3404DDEF9519B3"
        "CD3A431B302B0A6DF25F14374FE1356D6D51C245E485B576625E7EC6F44C42E9A637ED6B0BFF5CB6F406B7EDEE386BFB5A899FA5"
        "AE9F24117C4B1FE649286651ECE45B3DC2007CB8A163BF0598DA48361C55D39A69163FA8FD24CF5F83655D23DCA3AD961C62F356"
        "208552BB9ED529077096966D670C354E4ABC9804F1746C08CA18217C32905E462E36CE3BE39E772C180E86039B2783A2EC07A28F"
        "B5C55DF06F4C52C9DE2BCBF6955817183995497CEA956AE515D2261898FA051015728E5A8AAAC42DAD33170D04507A33A85521AB"
        "DF1CBA64ECFB850458DBEF0A8AEA71575D060C7DB3970F85A6E1E4C7ABF5AE8CDB0933D71E8C94E04A25619DCEE3D2261AD2EE6B"
        "F12FFA06D98A0864D87602733EC86A64521F2B18177B200CBBE117577A615D6C770988C0BAD946E208E24FA074E5AB3143DB5BFC"
        "E0FD108E4B82D120A92108011A723C12A787E6D788719A10BDBA5B2699C327186AF4E23C1A946834B6150BDA2583E9CA2AD44CE8"
        "DBBBC2DB04DE8EF92E8EFC141FBECAA6287C59474E6BC05D99B2964FA090C3A2233BA186515BE7ED1F612970CEE2D7AFB81BDD76"
        "2170481CD0069127D5B05AA993B4EA988D8FDDC186FFB7DC90A6C08F4DF435C934063199FFFFFFFFFFFFFFFF",
        16,
    ),
}
"""The MODP groups of RFC 2409 and RFC 3526, by their size in bits."""


class Reply(NamedTuple):
    """
    The server's next message.

    :param result: the encoded shared secret and the exchange hash, if the message completes the exchange.
    """

    number: int
    payload: bytes
    result: tuple[bytes, bytes] | None = None


class Exchange:
    """
    The server's side of one key exchange.

    :param greetings: the encoded version strings and ``KEXINIT`` messages, with which the exchange hash starts.
    :param signature: the algorithm with which ``host_key`` signs.
    :param min_bits: the size of the smallest group that the client may request.
    :ivar expected: the numbers of the messages that may come next.
    """

    def __init__(self, method: bytes, greetings: bytes, host_key: Key, signature: bytes, min_bits: int) -> None:
        self._hash_name, self._bits = METHODS[method]
        self._host_key = host_key
        self._signature = signature
        self._min_bits = min_bits
        self._hash = hashlib.new(self._hash_name, greetings + NS(host_key.blob()))
        self.expected = {ssh.MSG_KEXDH_INIT}
        if self._bits is None:
            self.expected = {ssh.MSG_KEX_DH_GEX_REQUEST, ssh.MSG_KEX_DH_GEX_REQUEST_OLD}

    def receive(self, number: int, payload: bytes) -> Reply:
        """
        Answer an expected message.

        :raises OfferRefused: no group has a size that the client accepts.
        :raises ValueError: the client's public value is invalid.
        """
        if self._bits is None:
            return self._choose_group(number, payload)
        prime, theirs = _PRIMES[self._bits], getMP(payload)[0]
        if not 1 < theirs < prime - 1:
            raise ValueError("the public value is out of range")
        ours, secret = map(MP, _agree(prime, theirs))
        self._hash.update(MP(theirs) + ours + secret)
        exchange_hash, self.expected = self._hash.digest(), set()
        signed = self._host_key.sign(exchange_hash, signatureType=self._signature)
        reply = ssh.MSG_KEXDH_REPLY if number == ssh.MSG_KEXDH_INIT else ssh.MSG_KEX_DH_GEX_REPLY
        return Reply(reply, NS(self._host_key.blob()) + ours + NS(signed), (secret, exchange_hash))

    def _choose_group(self, number: int, request: bytes) -> Reply:
        if number == ssh.MSG_KEX_DH_GEX_REQUEST:
            lowest, preferred, highest = struct.unpack(">3I", request)
        else:
            lowest, preferred, highest = 0, struct.unpack(">I", request)[0], max(_PRIMES)
        acceptable = [bits for bits in _PRIMES if lowest <= bits <= highest]
        if not acceptable or max(acceptable) < self._min_bits:
            raise OfferRefused({"group size": b"%d to %d bits" % (lowest, highest)}, is_legacy=bool(acceptable))
        # The smallest group is only for clients that accept no other.
        wanted = max(preferred, DEFAULT.min_group_bits)
        self._bits = min((bits for bits in acceptable if bits >= wanted), default=max(acceptable))
        group = MP(_PRIMES[self._bits]) + MP(_GENERATOR)
        self._hash.update(request + group)
        self.expected = {ssh.MSG_KEX_DH_GEX_INIT}
        return Reply(ssh.MSG_KEX_DH_GEX_GROUP, group)

    def derive_key(self, letter: bytes, secret: bytes, exchange_hash: bytes, session_id: bytes) -> bytes:
        """Return the material for one of the session's keys (RFC 4253, section 7.2)."""
        key = hashlib.new(self._hash_name, secret + exchange_hash + letter + session_id).digest()
        while len(key) < _MAX_KEY_BYTES:
            key += hashlib.new(self._hash_name, secret + exchange_hash + key).digest()
        return key


def _agree(prime: int, theirs: int) -> tuple[int, int]:
    """Return the public value of a new private key, and the secret that it shares with the client's."""
    if prime.bit_length() < _MIN_NAMED_BITS:
        # OpenSSL would test the prime each time, for a quarter of a second. The time of pow() depends on the
        # exponent, but that serves only one exchange.
        exponent = 2 + secrets.randbits(prime.bit_length() // 2)
        return pow(_GENERATOR, exponent, prime), pow(theirs, exponent, prime)
    group = dh.DHParameterNumbers(prime, _GENERATOR)
    private = group.parameters().generate_private_key()
    secret = private.exchange(dh.DHPublicNumbers(theirs, group).public_key())
    return private.public_key().public_numbers().y, int.from_bytes(secret)
