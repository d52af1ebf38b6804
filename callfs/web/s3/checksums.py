"""The checksums that S3 clients send with content, in a header or in a trailer."""

import base64
import hashlib
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import NamedTuple, Protocol

import anycrc

from callfs.metadata.system_attributes import CHECKSUM, PART_CHECKSUMS
from callfs.model import Inode
from callfs.web.s3.errors import S3Error, not_implemented
from callfs.web.s3.xml import Xml, element

FULL_OBJECT, COMPOSITE = "FULL_OBJECT", "COMPOSITE"

CRC_MODELS = frozendict(
    {"CRC32": anycrc.Model("CRC32"), "CRC32C": anycrc.Model("CRC32C"), "CRC64NVME": anycrc.Model("CRC64-NVME")}
)
_PREFIX = "x-amz-checksum-"
_MAX_PART_CHECKSUMS_LENGTH = 9000
"""Enough for 1,000 parts with a CRC32, or 200 with a SHA-256."""
_UNSUPPORTED = ("XXHASH3", "XXHASH64", "XXHASH128")


class Hasher(Protocol):
    """The part of ``hashlib``'s interface that all algorithms have."""

    def update(self, data: bytes, /) -> None:
        """Add data."""

    def digest(self) -> bytes:
        """Return the checksum of the data so far."""


class _Crc:
    def __init__(self, algorithm: str, size: int) -> None:
        self._calc, self._size, self._value = CRC_MODELS[algorithm].calc, size, 0

    def update(self, data: bytes, /) -> None:
        self._value = self._calc(data, self._value)

    def digest(self) -> bytes:
        return self._value.to_bytes(self._size)


HASHERS: Mapping[str, Callable[[], Hasher]] = frozendict(
    {
        "CRC32": partial(_Crc, "CRC32", 4),
        "CRC32C": partial(_Crc, "CRC32C", 4),
        "CRC64NVME": partial(_Crc, "CRC64NVME", 8),
        "MD5": partial(hashlib.md5, usedforsecurity=False),
        "SHA1": partial(hashlib.sha1, usedforsecurity=False),
        "SHA256": hashlib.sha256,
        "SHA512": hashlib.sha512,
    }
)
_SIZES = {algorithm: len(hasher().digest()) for algorithm, hasher in HASHERS.items()}
_BY_HEADER = {_PREFIX + algorithm.lower(): algorithm for algorithm in (*HASHERS, *_UNSUPPORTED)}


class Checksum(NamedTuple):
    """
    The checksum of an object or a part.

    :param value: the checksum in Base64. A composite one ends with a hyphen and the number of parts.
    """

    algorithm: str
    type: str
    value: str

    def encode(self) -> str:
        """Return the text of the ``:checksum`` attribute."""
        return " ".join(self)

    def headers(self) -> dict[str, str]:
        """Return the response headers."""
        return {header_name(self.algorithm): self.value, "x-amz-checksum-type": self.type}

    def elements(self) -> Xml:
        """Return the elements of a response."""
        return Xml(element("Checksum" + self.algorithm, self.value) + element("ChecksumType", self.type))


def checksum_of(inode: Inode) -> Checksum | None:
    """Return the stored checksum of a file, if it has one."""
    return Checksum(*inode.headers[CHECKSUM].split()) if inode.headers and CHECKSUM in inode.headers else None


def part_attributes(parts: Sequence[Inode]) -> dict[str, str]:
    """Return the attribute with the checksums of an object's parts, unless it would be too long for an inode."""
    text = ",".join(checksum.value for checksum in map(checksum_of, parts) if checksum)
    return {PART_CHECKSUMS: text} if len(text) <= _MAX_PART_CHECKSUMS_LENGTH else {}


def part_checksums(inode: Inode, count: int) -> list[Checksum]:
    """Return the checksums of a file's ``count`` parts, or none if they were not stored."""
    checksum, text = checksum_of(inode), (inode.headers or {}).get(PART_CHECKSUMS)
    if checksum is None or text is None or text.count(",") + 1 != count:
        return []
    return [checksum._replace(value=value) for value in text.split(",")]


def header_name(algorithm: str) -> str:
    """Return the name of the header that carries a checksum."""
    return _PREFIX + algorithm.lower()


def parse_algorithm(text: str) -> str:
    """Return the algorithm that a header names."""
    if text.upper() in _UNSUPPORTED:
        raise not_implemented("xxHash checksums")
    if text.upper() not in HASHERS:
        raise S3Error("InvalidRequest", f"the checksum algorithm must be one of {', '.join(HASHERS)}")
    return text.upper()


def decode_value(algorithm: str, text: str) -> bytes | None:
    """Decode a checksum from Base64, or return ``None`` if it is malformed."""
    try:
        value = base64.b64decode(text, validate=True)
    except ValueError:
        return None
    return value if len(value) == _SIZES[algorithm] else None


def required_value(algorithm: str, text: str) -> bytes:
    """Decode the checksum in a header or trailer. A malformed one is an invalid request, not a mismatch."""
    value = decode_value(algorithm, text)
    if value is None:
        name = header_name(algorithm)
        raise S3Error("InvalidRequest", f"the value of {name} is missing or is not a valid checksum in Base64")
    return value


def declared_algorithm(headers: Mapping[str, str]) -> str | None:
    """Return the algorithm of the checksum that a request has in a header or announces as a trailer."""
    names = [*(_BY_HEADER.keys() & headers.keys())]
    if "x-amz-trailer" in headers:
        names += headers["x-amz-trailer"].lower().replace(",", " ").split()
    if len(names) > 1:
        raise S3Error("InvalidRequest", "a request can have only one x-amz-checksum- header or trailer")
    algorithm = parse_algorithm(_BY_HEADER.get(names[0], "")) if names else None
    announced = headers.get("x-amz-sdk-checksum-algorithm")
    if announced is not None and parse_algorithm(announced) != algorithm:
        code = "InvalidRequest" if algorithm is None else "BadDigest"
        raise S3Error(code, "x-amz-sdk-checksum-algorithm has no matching checksum header or trailer")
    return algorithm
