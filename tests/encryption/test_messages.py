"""The range decryptor agrees with the library that writes the messages."""

from random import Random

import pytest

from callfs.encryption.messages import (
    CHUNK_BYTES,
    HEADER_BYTES,
    MessageDamaged,
    RangeDecryptor,
    decrypt,
    encrypt,
    plaintext_size,
    stored_range,
)
from callfs.model import encrypted_size
from tests.support.encryption import KEYS

KEY, OTHER_KEY, _ = KEYS
SIZES = (1, 100, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES, 300 * CHUNK_BYTES + 5)


def read(message, size, start, end, key=KEY, context=b"context"):
    stored = stored_range(start, end, size)
    chunks = RangeDecryptor(key, context, message[:HEADER_BYTES]).decrypt(stored, message[slice(*stored)])
    return chunks[start % CHUNK_BYTES :][: end - start]


def flipped(message, at):
    return message[:at] + bytes([message[at] ^ 1]) + message[at + 1 :]


@pytest.mark.parametrize("size", SIZES)
def test_any_range_decrypts(size):
    random = Random(size)
    message = encrypt(KEY, b"context", data := random.randbytes(size))
    assert (len(message), plaintext_size(len(message))) == (encrypted_size(size), size)
    assert decrypt(KEY, b"context", message) == data
    for start, end in [
        (0, size),
        (size - 1, size),
        *(sorted(random.sample(range(size + 1), 2)) for _ in range(30)),
    ]:
        assert read(message, size, start, end) == data[start:end]


@pytest.mark.parametrize("size", SIZES[:-1])
def test_any_change_is_detected(size):
    message = encrypt(KEY, b"context", bytes(size))
    places = {0, 23, 24, 55, 56, len(message) - 1, *Random(size).sample(range(len(message)), 20)}
    for damaged in (*(flipped(message, at) for at in places), message[:-1], message[:-16], message[:30]):
        with pytest.raises(MessageDamaged):
            read(damaged, size, 0, size)
        with pytest.raises(MessageDamaged):
            decrypt(KEY, b"context", damaged)


def test_chunks_cannot_be_swapped():
    message, step = encrypt(KEY, b"context", bytes(2 * CHUNK_BYTES)), CHUNK_BYTES + 16
    header, first, second, end = message[:56], message[56:][:step], message[56 + step :][:step], message[-16:]
    with pytest.raises(MessageDamaged):
        read(header + second + first + end, 2 * CHUNK_BYTES, 0, 1)


@pytest.mark.parametrize("other", [{"key": OTHER_KEY}, {"context": b"another"}])
def test_a_message_is_bound_to_its_key_and_context(other):
    with pytest.raises(MessageDamaged):
        read(encrypt(KEY, b"context", b"data"), 4, 0, 4, **other)


def test_every_message_has_a_new_salt():
    assert encrypt(KEY, b"context", b"data")[:24] != encrypt(KEY, b"context", b"data")[:24]


def test_only_the_sizes_of_messages_are_possible():
    possible = {encrypted_size(size): size for size in range(40_000)}
    assert all(plaintext_size(stored) == possible.get(stored) for stored in range(40_000))
