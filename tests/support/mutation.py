"""Random damage to valid input, for fuzzing parsers."""

from itertools import pairwise
from random import Random

_INSERTIONS = (
    *(bytes([each]) for each in b"\0\t\n\r \"$%&'+,-./0:;<=>[\\]{}\x7f\x85\xff"),
    *(
        b"\r\n",
        b"%00",
        b"%0A",
        b"%FF",
        b"%ED%A0%80",
        b"\\ud800",
        b"&#0;",
        b"&a;",
        b"null",
        b"1e999",
        b"9" * 30,
        b"9" * 5000,
    ),
    *("²".encode(), "\U0001f600".encode(), b"<a>" * 40, b"<!DOCTYPE a [<!ENTITY a 'b'>]>", b'<?xml encoding="x"?>'),
)


def mutate(random: Random, data: bytes) -> bytes:
    """Return the data with one to three ranges removed, repeated or replaced."""
    for _ in range(random.choice((1, 1, 2, 3))):
        start = random.randint(0, len(data))
        end = start + random.choice((0, 1, 1, 2, 8, 40, len(data)))
        replacements = (b"", data[start:end] * 2, bytes([random.randrange(256)]), *random.sample(_INSERTIONS, 3))
        data = data[:start] + random.choice(replacements) + data[end:]
    return data


def split(random: Random, data: bytes) -> list[bytes]:
    """Return the data as the non-empty chunks in which it might arrive."""
    cuts = sorted({0, len(data), *(random.randint(0, len(data)) for _ in range(random.choice((0, 1, 5, 200))))})
    return [data[start:end] for start, end in pairwise(cuts)]
