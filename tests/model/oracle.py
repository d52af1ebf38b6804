"""
The true tolerance of a file, found by removing every subset of zones and decoding what the other disks hold.

This module must not import the product. It reads a file's record only to find and check its pieces.
"""

import hashlib
import zlib
from functools import lru_cache
from itertools import combinations

import zfec
from cryptography.cobblestone import Cobblestone256Decryptor
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

UNREADABLE = -1
ALL_ZONES = 255
CRC_MARKER = b"callfs-part-crc1"


def holder_of(piece):
    """Return the node that holds a copy or shard, or ``None`` for the bucket."""
    return getattr(piece.placement, "instance_id", None)


def is_coded(blob):
    return hasattr(blob.placement, "data_shards")


def pieces_of(blob):
    """Return the copies or shards of a blob. Inline content has none."""
    if is_coded(blob):
        return blob.shards
    return () if type(blob.placement).__name__ == "InlinePlacement" else (blob, *blob.replicas)


def intact_data(piece, disks):
    """
    Return the plaintext of a copy or shard, or ``None`` if it is missing or damaged.

    :param disks: the data of each blob, by holder. An unavailable node is absent.
    """
    data = disks.get(holder_of(piece), {}).get(piece.id)
    if data is not None and piece.id[0] != "0":
        data = _decrypted(piece.id, data)
    return data if data is not None and has_digest(data, piece.sha256) else None


def true_tolerance(blob, disks, zones):
    """
    Return the largest number of zones whose loss always leaves the content readable.

    :param disks: as for :func:`intact_data`.
    :param zones: the zone of each node.
    """
    intact = [(piece, data) for piece in pieces_of(blob) if (data := intact_data(piece, disks)) is not None]
    names = sorted(set(zones.values()))
    for count in range(len(names) + 1):
        for lost in combinations(names, count):
            if not _is_readable(blob, [each for each in intact if zones.get(holder_of(each[0])) not in lost]):
                return count - 1
    return ALL_ZONES


def best_tolerance(data_shards, parity_shards, zone_count):
    """Return the tolerance of shards that are spread evenly over the zones."""
    total = data_shards + parity_shards
    sizes = [len(range(zone, total, zone_count)) for zone in range(zone_count)]
    return max((lost for lost in range(zone_count) if sum(sizes[lost:]) >= data_shards), default=UNREADABLE)


def _is_readable(blob, remaining):
    if not is_coded(blob):
        return any(has_digest(data, blob.sha256) for _, data in remaining)
    layout = blob.placement
    shards = tuple({piece.index: data for piece, data in remaining}.items())[: layout.data_shards]
    if len(shards) < layout.data_shards:
        return False
    return _decodes_to(blob.sha256, shards, layout.parity_shards, layout.chunk_size, blob.size)


@lru_cache(maxsize=4096)
def _decodes_to(digest, shards, parity_shards, chunk_size, size):
    decoder, content = zfec.Decoder(len(shards), len(shards) + parity_shards), b""
    for start in range(0, len(shards[0][1]), chunk_size):
        chunks = [data[start : start + chunk_size] for _, data in shards]
        content += b"".join(decoder.decode(chunks, [index for index, _ in shards]))
    return has_digest(content[:size], digest)


def key_of(blob_id):
    return "0123456789abcdefghjkmnpqrstvwxyz".index(blob_id[0])


@lru_cache(maxsize=1024)
def _decrypted(blob_id, data):
    """Decrypt a blob under one of the test keys, whose secrets repeat their numbers."""
    key = HKDFExpand(SHA256(), 32, b"callfs message key").derive(bytes([key_of(blob_id)]) * 32)
    decryptor = Cobblestone256Decryptor(key, f"callfs blob {blob_id}".encode())
    try:
        return decryptor.update(data) + decryptor.finalize()
    except InvalidTag:
        return None


@lru_cache(maxsize=1024)
def has_digest(data, digest):
    """Check data against a SHA-256, or against the nonce, marker and CRC-32 of an unsigned part."""
    if digest[12:28] == CRC_MARKER:
        return zlib.crc32(data).to_bytes(4) == digest[28:]
    return hashlib.sha256(data).digest() == digest
