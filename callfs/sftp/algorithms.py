"""
The algorithms that the server offers, with and without ``sftp.legacy_algorithms``.

Conch has no strict key exchange. Never add ChaCha20-Poly1305 or an encrypt-then-MAC algorithm without it, because
the Terrapin attack (CVE-2023-48795) applies to those.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from twisted.conch.ssh.common import getNS
from twisted.conch.ssh.transport import SSHServerTransport

LEGACY_ADVICE = "update the client, or set sftp.legacy_algorithms on the server"

_COOKIE_BYTES = 16
_MAX_LOGGED_BYTES = 400


class Algorithms(NamedTuple):
    """
    A set of algorithms. The client's order of preference decides among them.

    :param signatures: the algorithms for both host keys and users' keys.
    :param min_group_bits: the size of the smallest group in a Diffie-Hellman group exchange.
    """

    key_exchanges: tuple[bytes, ...]
    signatures: tuple[bytes, ...]
    ciphers: tuple[bytes, ...]
    macs: tuple[bytes, ...]
    min_group_bits: int
    compressions: tuple[bytes, ...] = (b"none",)  # Conch would decompress without limit, and before the sign-in

    def for_host_keys(self, available: Iterable[bytes]) -> list[bytes]:
        """Return those of the host keys' algorithms that are offered."""
        return [name for name in available if name in self.signatures]


DEFAULT = Algorithms(
    key_exchanges=(
        *(
            name
            for name in SSHServerTransport.supportedKeyExchanges
            if name.startswith((b"mlkem", b"curve25519-", b"ecdh-sha2-"))
        ),
        b"diffie-hellman-group-exchange-sha256",
        b"diffie-hellman-group16-sha512",
        b"diffie-hellman-group14-sha256",
    ),
    signatures=(
        b"ssh-ed25519",
        b"ecdsa-sha2-nistp256",
        b"ecdsa-sha2-nistp384",
        b"ecdsa-sha2-nistp521",
        b"rsa-sha2-512",
        b"rsa-sha2-256",
    ),
    ciphers=(b"aes128-ctr", b"aes192-ctr", b"aes256-ctr"),
    macs=(b"hmac-sha2-256", b"hmac-sha2-512"),
    min_group_bits=2048,
)
LEGACY = Algorithms(
    key_exchanges=(
        *DEFAULT.key_exchanges,
        b"diffie-hellman-group-exchange-sha1",
        b"diffie-hellman-group14-sha1",
        b"diffie-hellman-group1-sha1",
    ),
    signatures=(*DEFAULT.signatures, b"ssh-rsa"),
    ciphers=(*DEFAULT.ciphers, b"aes128-cbc", b"aes192-cbc", b"aes256-cbc"),
    macs=(*DEFAULT.macs, b"hmac-sha1"),
    min_group_bits=1024,
)


class OfferRefused(Exception):
    """
    The client and the server have no algorithm of some kind in common.

    :param unmatched: the client's offer for each such kind.
    :param is_legacy: whether :data:`LEGACY` would match all of them.
    """

    def __init__(self, unmatched: dict[str, bytes], is_legacy: bool) -> None:
        advice = LEGACY_ADVICE if is_legacy else "enable other algorithms in the client"
        super().__init__(f"the client and the server have no {' or '.join(unmatched)} in common; {advice}")
        self.offer = "; ".join(f"{kind}: {printable(names)}" for kind, names in unmatched.items())


def check_offer(packet: bytes, algorithms: Algorithms, host_keys: Collection[bytes]) -> None:
    """Raise :class:`OfferRefused` unless a client's ``KEXINIT`` has a match for every kind of algorithm."""
    if unmatched := _unmatched(packet, algorithms, host_keys):
        raise OfferRefused(unmatched, is_legacy=not _unmatched(packet, LEGACY, host_keys))


def _unmatched(packet: bytes, algorithms: Algorithms, host_keys: Collection[bytes]) -> dict[str, bytes]:
    kinds: list[tuple[str, Collection[bytes]]] = [
        ("key exchange", algorithms.key_exchanges),
        ("host key algorithm", algorithms.for_host_keys(host_keys)),
        *2 * [("cipher", algorithms.ciphers)],  # one list for each direction
        *2 * [("MAC", algorithms.macs)],
        *2 * [("compression", algorithms.compressions)],
    ]
    offers = getNS(packet[_COOKIE_BYTES:], len(kinds))[:-1]
    return {
        kind: offer
        for (kind, own), offer in zip(kinds, offers, strict=True)
        if set(own).isdisjoint(offer.split(b","))
    }


def printable(text: bytes) -> str:
    """Return the start of a client's text for the log, with ``?`` for every byte that is not printable ASCII."""
    return "".join(chr(byte) if 0x20 <= byte < 0x7F else "?" for byte in text[:_MAX_LOGGED_BYTES])
