"""The handshake: who gets in, and what an attacker gets."""

import hmac

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from callfs.cluster.interfaces import PeerIdentity
from callfs.cluster.transport.handshake import (
    NONCE_BYTES,
    Acceptor,
    Challenge,
    Dialer,
    HandshakeRefused,
    Hello,
    Proof,
    encode_refusal,
)
from callfs.formats import FORMAT

OLD, NEW = b"the old secret", b"the new secret"
encode = msgspec.msgpack.encode


def identity(name: str, cluster_id: str = "c1", disk_id: str = "") -> PeerIdentity:
    return PeerIdentity(name, cluster_id, disk_id or f"disk of {name}", FORMAT, f"{name}:1", f"http://{name}")


A, B = identity("a"), identity("b")


def anyone(_peer: PeerIdentity) -> str | None:
    return None


def dialer(own: PeerIdentity = A, target: str = "b", secrets: tuple[bytes, ...] = (OLD,), nonce: int = 1) -> Dialer:
    return Dialer(own, target, secrets, bytes([nonce]) * NONCE_BYTES, anyone)


def acceptor(own: PeerIdentity = B, secrets: tuple[bytes, ...] = (OLD,), nonce: int = 2) -> Acceptor:
    return Acceptor(own, secrets, bytes([nonce]) * NONCE_BYTES, anyone)


def meet(one: Dialer, other: Acceptor) -> None:
    """Let them talk to the end."""
    proof = one.received(other.received(one.hello()))
    assert proof is not None
    assert one.received(other.received(proof)) is None


def acceptors_reason(one: Dialer, other: Acceptor) -> str:
    """Why the acceptor refuses a dialer that has proven that it knows the secret, or hasn't."""
    proof = one.received(other.received(one.hello()))
    assert proof is not None
    with pytest.raises(HandshakeRefused) as caught:
        other.received(proof)
    assert other.peer is None
    return caught.value.reason


def dialers_reason(one: Dialer, accepts: PeerIdentity) -> str:
    """Why the dialer refuses an acceptor that knows the secret and lets everybody in."""
    challenge = encode(Challenge(accepts, bytes(NONCE_BYTES)))
    one.received(challenge)
    transcript = len(one.hello()).to_bytes(4, "big") + one.hello() + challenge
    with pytest.raises(HandshakeRefused) as caught:
        one.received(encode(Proof(hmac.digest(OLD, b"callfs raft acceptor\0" + transcript, "sha256"))))
    assert one.peer is None
    return caught.value.reason


def test_both_sides_learn_who_the_other_is() -> None:
    """After the handshake each side knows the identity that the other proved."""
    one, other = dialer(), acceptor()
    meet(one, other)
    assert (one.peer, other.peer) == (B, A)


def test_without_the_secret_nobody_gets_in() -> None:
    """The acceptor refuses a dialer that doesn't know the secret, and proves nothing to it."""
    assert acceptors_reason(dialer(secrets=(b"guessed",)), acceptor()) == "secret"


def test_an_acceptor_without_the_secret_is_found_out() -> None:
    """A dialer refuses who can't prove itself in turn."""
    one, other = dialer(), acceptor()
    one.received(other.received(one.hello()))
    with pytest.raises(HandshakeRefused, match="secret"):
        one.received(encode(Proof(bytes(32))))


def test_a_proof_sent_back_to_its_maker_is_worth_nothing() -> None:
    """Reflection: the dialer's own proof isn't an acceptor's."""
    one, other = dialer(), acceptor()
    proof = one.received(other.received(one.hello()))
    assert proof is not None
    with pytest.raises(HandshakeRefused, match="secret"):
        one.received(proof)


def test_a_proof_of_another_conversation_is_worth_nothing() -> None:
    """Replay: other nonces, other proof."""
    one, other = dialer(), acceptor()
    old_proof = one.received(other.received(one.hello()))
    assert old_proof is not None
    later = acceptor(nonce=3)
    later.received(dialer().hello())
    with pytest.raises(HandshakeRefused, match="secret"):
        later.received(old_proof)


@pytest.mark.parametrize("change", ["node_id", "cluster_id", "disk_id", "raft_address", "api_endpoint"])
def test_every_part_of_an_identity_is_bound_to_the_proof(change: str) -> None:
    """Somebody in between can't change what a dialer says of itself."""
    one, other = dialer(), acceptor()
    hello = msgspec.msgpack.decode(one.hello(), type=Hello)
    forged = msgspec.structs.replace(hello, identity=msgspec.structs.replace(hello.identity, **{change: "another"}))
    proof = one.received(other.received(encode(forged)))
    assert proof is not None
    with pytest.raises(HandshakeRefused, match="secret"):
        other.received(proof)


def test_the_acceptors_identity_is_bound_to_its_proof() -> None:
    """Somebody in between can't change what an acceptor says of itself."""
    one, other = dialer(), acceptor()
    challenge = msgspec.msgpack.decode(other.received(one.hello()), type=Challenge)
    forged = msgspec.structs.replace(challenge, identity=identity("c"))
    proof = one.received(encode(forged))
    assert proof is not None
    with pytest.raises(HandshakeRefused, match="secret"):
        other.received(proof)


@pytest.mark.parametrize(
    ("dials", "accepts"),
    [((OLD, NEW), (NEW, OLD)), ((NEW, OLD), (OLD, NEW)), ((OLD,), (NEW, OLD)), ((NEW, OLD), (NEW,))],
)
def test_a_secret_can_be_replaced_node_by_node(dials: tuple[bytes, ...], accepts: tuple[bytes, ...]) -> None:
    """Two nodes come together when each accepts the first secret of who dials."""
    one, other = dialer(secrets=dials), acceptor(secrets=accepts)
    meet(one, other)
    assert one.peer == B


def test_a_replaced_secret_is_refused() -> None:
    """What was taken out of the list doesn't open any more."""
    assert acceptors_reason(dialer(secrets=(OLD,)), acceptor(secrets=(NEW,))) == "secret"


def test_another_node_at_the_address_is_refused() -> None:
    """Who dials one node isn't content with another, nor does another take what was meant for it."""
    assert acceptors_reason(dialer(target="c"), acceptor()) == "node"
    assert dialers_reason(dialer(target="c"), B) == "node"


def test_whoever_is_there_will_do_for_a_probe() -> None:
    """An empty target accepts any node."""
    one, other = dialer(target=""), acceptor()
    meet(one, other)
    assert one.peer == B


def test_members_of_different_clusters_stay_apart() -> None:
    """A cluster's id has to be the same for either side, unless one has none yet."""
    assert acceptors_reason(dialer(own=identity("a", "c2")), acceptor()) == "cluster"
    assert dialers_reason(dialer(own=identity("a", "c2")), B) == "cluster"
    one, other = dialer(own=identity("a", "")), acceptor()
    meet(one, other)
    assert one.peer == B


def test_a_node_does_not_talk_to_itself() -> None:
    """The same name, or a copy of the same disk, is refused by either side."""
    for own in (B, identity("a", disk_id="disk of b")):
        assert acceptors_reason(dialer(own=own, target=""), acceptor()) == "self"
        assert dialers_reason(dialer(own=own, target=""), B) == "self"


def test_who_is_not_admitted_is_told_why() -> None:
    """Both sides may refuse whom they have recognised."""
    one = Dialer(A, "b", (OLD,), bytes(NONCE_BYTES), anyone)
    other = Acceptor(B, (OLD,), bytes(NONCE_BYTES), lambda _: "stopped")
    proof = one.received(other.received(one.hello()))
    assert proof is not None
    with pytest.raises(HandshakeRefused) as caught:
        other.received(proof)
    with pytest.raises(HandshakeRefused, match="stopped") as told:
        one.received(encode_refusal(caught.value))
    assert told.value.by_peer


@pytest.mark.parametrize("other_format", [1, FORMAT - 1, FORMAT + 1])
def test_another_format_is_refused(other_format: int) -> None:
    hello = dialer(msgspec.structs.replace(A, format=other_format)).hello()
    with pytest.raises(HandshakeRefused, match="version"):
        acceptor().received(hello)


@pytest.mark.parametrize(
    "message",
    [
        Hello("another protocol", 1, 1, A, "b", bytes(NONCE_BYTES)),
        Hello("callfs-raft", 1, 1, A, "b", b"short"),
        Hello("callfs-raft", 1, 1, identity(""), "b", bytes(NONCE_BYTES)),
        Hello("callfs-raft", 1, 1, identity("a" * 1000), "b", bytes(NONCE_BYTES)),
        Challenge(A, bytes(NONCE_BYTES)),
        Proof(bytes(32)),
    ],
)
def test_an_acceptor_refuses_what_is_out_of_place(message: object) -> None:
    """A first message that isn't a good hello is malformed."""
    with pytest.raises(HandshakeRefused, match="malformed"):
        acceptor().received(encode(message))


@given(st.lists(st.binary(max_size=300), min_size=1, max_size=4))
def test_any_bytes_are_refused_and_nothing_else_happens(messages: list[bytes]) -> None:
    """Neither side raises anything but its refusal, and neither is convinced."""
    for side in (dialer(), acceptor()):
        for data in messages:
            with pytest.raises(HandshakeRefused):
                side.received(data)
        assert side.peer is None


@given(st.integers(0, 400), st.integers(0, 7), st.integers(0, 3))
def test_any_flipped_bit_ends_the_handshake(position: int, bit: int, which: int) -> None:
    """Whatever is changed on the way, the two don't come together believing different things."""
    one, other = dialer(), acceptor()

    def passed(number: int, data: bytes) -> bytes:
        if number != which:
            return data
        changed = bytearray(data)
        changed[position % len(data)] ^= 1 << bit
        return bytes(changed)

    def talk() -> None:
        challenge = other.received(passed(0, one.hello()))
        proof = one.received(passed(1, challenge))
        assert proof is not None
        one.received(passed(3, other.received(passed(2, proof))))

    with pytest.raises(HandshakeRefused):
        talk()
    assert one.peer is None


def test_same_node_id_on_another_disk_is_refused():
    assert acceptors_reason(dialer(own=identity("b", disk_id="another disk"), target=""), acceptor()) == "self"
