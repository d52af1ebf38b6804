"""The checksum options of a multipart upload, and the validation of the part list that completes it."""

import base64
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from callfs.metadata.buckets.multipart import UploadState, part_number
from callfs.metadata.buckets.objects import etag_of
from callfs.metadata.buckets.parts import encode_part_sizes
from callfs.metadata.system_attributes import CHECKSUM, ETAG, PARTS
from callfs.model import Inode
from callfs.web.s3 import checksums
from callfs.web.s3.checksums import COMPOSITE, CRC_MODELS, FULL_OBJECT, HASHERS, Checksum, checksum_of
from callfs.web.s3.errors import S3Error, not_implemented
from callfs.web.s3.xml import Node, malformed

MIN_PART_BYTES = 5 * 1024**2

_CHECKSUM_ELEMENTS = {"Checksum" + algorithm: algorithm for algorithm in HASHERS}


def checksum_options(headers: Mapping[str, str]) -> tuple[str | None, str | None]:
    """Return the checksum algorithm and type that a new upload asks for."""
    kind = headers.get("x-amz-checksum-type")
    if "x-amz-checksum-algorithm" not in headers:
        if kind is not None:
            raise S3Error("InvalidRequest", "x-amz-checksum-type requires x-amz-checksum-algorithm")
        return None, None
    algorithm = checksums.parse_algorithm(headers["x-amz-checksum-algorithm"])
    kinds = _checksum_types(algorithm)
    if kind is not None and kind.upper() not in kinds:
        raise S3Error("InvalidRequest", f"the checksum type of {algorithm} must be {' or '.join(kinds)}")
    return algorithm, kinds[0] if kind is None else kind.upper()


def _checksum_types(algorithm: str) -> tuple[str, ...]:
    """Return the types that an algorithm supports, the default first."""
    if algorithm == "CRC64NVME":
        return (FULL_OBJECT,)
    return (COMPOSITE, FULL_OBJECT) if algorithm in CRC_MODELS else (COMPOSITE,)


class ListedPart(NamedTuple):
    """
    A part as the client lists it.

    :param etag: the entity tag without quotes.
    :param checksums: the checksums in Base64, by algorithm.
    """

    number: int
    etag: str
    checksums: dict[str, str]


def parse_parts(root: Node) -> list[ListedPart]:
    """Return the parts of a ``CompleteMultipartUpload`` document."""
    parts = [_parse_part(node) for node in root.only("Part").nodes]
    if not parts:
        raise malformed("the upload needs at least one Part")
    if any(first.number >= second.number for first, second in pairwise(parts)):
        raise S3Error("InvalidPartOrder", "the parts must be listed in ascending order of their numbers")
    return parts


def _parse_part(node: Node) -> ListedPart:
    if any(each.name.startswith("ChecksumXXHASH") for each in node.nodes):
        raise not_implemented("xxHash checksums")
    node.only("PartNumber", "ETag", *_CHECKSUM_ELEMENTS)
    number, etag = node.integer("PartNumber"), node.text("ETag")
    if number is None or etag is None:
        raise malformed("a Part needs PartNumber and ETag")
    listed = {
        _CHECKSUM_ELEMENTS[each.name]: each.value.strip() for each in node.nodes if each.name in _CHECKSUM_ELEMENTS
    }
    return ListedPart(number, etag.strip().strip('"'), {name: value for name, value in listed.items() if value})


def select_parts(listed: Sequence[ListedPart], stored: Sequence[Inode], state: UploadState) -> list[Inode]:
    """Return the stored part for each listed one."""
    by_number = {part_number(part): part for part in stored}
    for each in listed:
        part = by_number.get(each.number)
        if part is None or etag_of(part) != f'"{each.etag}"':
            raise _invalid_part(each, "has not been uploaded, or has a different ETag")
        checksum = checksum_of(part)
        if any(checksum != (algorithm, FULL_OBJECT, value) for algorithm, value in each.checksums.items()):
            raise _invalid_part(each, "has a different checksum")
        if state.checksum_type == COMPOSITE and not each.checksums:
            raise S3Error("InvalidRequest", f"part {each.number} needs its {state.checksum_algorithm} checksum")
    for each in listed[:-1]:
        if (size := by_number[each.number].size) < MIN_PART_BYTES:
            raise S3Error(
                "EntityTooSmall",
                "every part but the last must have at least 5 MiB",
                PartNumber=each.number,
                ETag=each.etag,
                ProposedSize=size,
                MinSizeAllowed=MIN_PART_BYTES,
            )
    return [by_number[each.number] for each in listed]


def _invalid_part(part: ListedPart, problem: str) -> S3Error:
    return S3Error("InvalidPart", f"part {part.number} {problem}", PartNumber=part.number, ETag=part.etag[:64])


def joined_etag(listed: Sequence[ListedPart]) -> str | None:
    """Return the object's entity tag without quotes, or ``None`` if a part's is malformed."""
    md5 = HASHERS["MD5"]()
    try:
        md5.update(b"".join(bytes.fromhex(part.etag) for part in listed))
    except ValueError:
        return None
    return f"{md5.digest().hex()}-{len(listed)}"


def object_attributes(
    listed: Sequence[ListedPart], parts: Sequence[Inode], state: UploadState, headers: Mapping[str, str]
) -> dict[str, str]:
    """Return the stored attributes that follow from the parts, and verify what the request declares about them."""
    sizes = [part.size for part in parts]
    if headers.get("x-amz-mp-object-size", str(sum(sizes))) != str(sum(sizes)):
        raise S3Error("InvalidRequest", f"x-amz-mp-object-size differs from the parts' total of {sum(sizes)} bytes")
    attributes = {ETAG: joined_etag(listed) or "", PARTS: encode_part_sizes(sizes)}
    checksum = _verified_checksum(parts, state, headers)
    if checksum is not None and checksum.type == COMPOSITE:
        attributes |= checksums.part_attributes(parts)
    return attributes if checksum is None else attributes | {CHECKSUM: checksum.encode()}


def _verified_checksum(parts: Sequence[Inode], state: UploadState, headers: Mapping[str, str]) -> Checksum | None:
    declared, declared_type = checksums.declared_algorithm(headers), headers.get("x-amz-checksum-type", "").upper()
    algorithm = state.checksum_algorithm or declared
    if algorithm is None:
        return None
    if declared not in (None, algorithm):
        raise S3Error("InvalidRequest", f"the upload has a {algorithm} checksum, but the request has {declared}")
    value = None if declared is None else headers.get(checksums.header_name(declared), "")
    if value is not None:
        checksums.required_value(algorithm, value.partition("-")[0])
    kind = state.checksum_type or (
        FULL_OBJECT if algorithm in CRC_MODELS and "-" not in (value or "") else COMPOSITE
    )
    if declared_type not in ("", kind):
        raise S3Error("BadDigest", f"the upload's checksum type is {kind}")
    checksum = _joined_checksum(parts, algorithm, kind)
    if value not in (None, checksum.value, checksum.value.partition("-")[0]):
        raise S3Error("BadDigest", f"the parts do not match the object's {algorithm} checksum")
    return checksum


def _joined_checksum(parts: Sequence[Inode], algorithm: str, kind: str) -> Checksum:
    """Return the checksum of the parts' checksums, or combine their CRCs into that of the whole content."""
    values = []
    for part in parts:
        if (checksum := checksum_of(part)) is None or checksum.algorithm != algorithm:
            raise S3Error("InvalidRequest", f"part {part_number(part)} was uploaded without a {algorithm} checksum")
        values.append(base64.b64decode(checksum.value))
    if kind == COMPOSITE:
        hasher = HASHERS[algorithm]()
        hasher.update(b"".join(values))
        return Checksum(algorithm, kind, f"{base64.b64encode(hasher.digest()).decode()}-{len(parts)}")
    crc = 0
    for part, value in zip(parts, values, strict=True):
        crc = CRC_MODELS[algorithm].combine(crc, int.from_bytes(value), part.size)
    return Checksum(algorithm, kind, base64.b64encode(crc.to_bytes(len(values[0]))).decode())
