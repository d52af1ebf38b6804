"""
The digest headers ``Content-Digest`` and ``Repr-Digest`` (RFC 9530), ``Content-MD5`` and ``OC-Checksum``.

The RFC 9530 headers are structured field dictionaries (RFC 8941) whose values are byte sequences. Unknown
algorithms are ignored, as the RFC specifies. A malformed digest for a known algorithm is rejected, because a client
that sends a digest relies on it being verified.
"""

import base64
import binascii
import re
from collections.abc import Iterator, Mapping

from callfs.errors import BadRequest

_ALGORITHMS = {"sha-256": ("sha256", 32), "sha-512": ("sha512", 64)}
_MD5_BYTES = 16
_OWNCLOUD_ALGORITHMS = {"md5": 16, "sha1": 20, "sha256": 32, "sha512": 64}
_DIGEST_HEADERS = frozenset(("content-digest", "repr-digest", "content-md5", "oc-checksum"))

_BARE_ITEM = (
    r""":[A-Za-z0-9+/=]*:|"(?:[ !#-\[\]-~]|\\["\\])*"|\?[01]|-?\d+(?:\.\d+)?|[A-Za-z*][!#$%&'*+.^_`|~:/\w-]*"""
)
_PARAMETERS = rf"(?:;[ ]*[a-z*][a-z0-9_.*-]*(?:=(?:{_BARE_ITEM}))?)*"
_ITEM = rf"(?:{_BARE_ITEM}){_PARAMETERS}"
# The grammar requires spaces between items, and requiring them also prevents catastrophic backtracking.
_INNER_LIST = rf"\([ ]*(?:{_ITEM}(?:[ ]+{_ITEM})*[ ]*)?\){_PARAMETERS}"
_MEMBER = re.compile(rf"([a-z*][a-z0-9_.*-]*)(?:=({_BARE_ITEM}|{_INNER_LIST}))?{_PARAMETERS}", re.ASCII)
_COMMA = re.compile(r"[ \t]*,[ \t]*")


def expected_digests(headers: Mapping[str, str]) -> tuple[tuple[str, bytes], ...]:
    """
    Return all digests that the request declares for its body.

    :param headers: the request headers, by lowercase name.
    :return: pairs of ``hashlib`` algorithm name and digest.
    :raises BadRequest: a header is malformed, or a digest has the wrong length for its algorithm.
    """
    if _DIGEST_HEADERS.isdisjoint(headers):
        return ()
    digests = [
        found
        for name in ("content-digest", "repr-digest")
        if (header := headers.get(name)) is not None
        for found in _supported_digests(name, header)
    ]
    if (header := headers.get("content-md5")) is not None:
        digests.append(("md5", _decode_digest("content-md5", header.strip(" \t"), _MD5_BYTES)))
    digests += _owncloud_digests(headers.get("oc-checksum", ""))
    return tuple(dict.fromkeys(digests))


def _owncloud_digests(header: str) -> Iterator[tuple[str, bytes]]:
    """Parse ownCloud's list of ``ALGORITHM:hex`` items."""
    for item in header.lower().replace(",", " ").split():
        algorithm, colon, value = item.partition(":")
        length = _OWNCLOUD_ALGORITHMS.get(algorithm)
        if not colon or (length is not None and re.fullmatch(f"[0-9a-f]{{{2 * length}}}", value) is None):
            raise BadRequest("OC-Checksum is malformed; expected a value such as SHA1:<40 hexadecimal digits>")
        if length is not None:
            yield algorithm, bytes.fromhex(value)


def _supported_digests(name: str, header: str) -> Iterator[tuple[str, bytes]]:
    for key, value in _parse_dictionary(name, header).items():
        if key in _ALGORITHMS:
            algorithm, length = _ALGORITHMS[key]
            if value is None or len(value) < 2 or value[0] != ":":
                raise _malformed(name)
            yield algorithm, _decode_digest(name, value[1:-1], length)


def _parse_dictionary(name: str, header: str) -> dict[str, str | None]:
    """Return each member's serialized value by key. The last duplicate wins (RFC 8941, section 3.2)."""
    members: dict[str, str | None] = {}
    text = header.strip(" \t")
    position = 0
    while position < len(text):
        match = _MEMBER.match(text, position)
        if match is None:
            raise _malformed(name)
        members[match[1]] = match[2]
        position = match.end()
        if position < len(text):
            comma = _COMMA.match(text, position)
            if comma is None or comma.end() == len(text):
                raise _malformed(name)
            position = comma.end()
    return members


def _decode_digest(name: str, text: str, length: int) -> bytes:
    try:
        value = base64.b64decode(text, validate=True)
    except binascii.Error, ValueError:
        raise _malformed(name) from None
    if len(value) != length:
        raise BadRequest(f"{_HEADERS[name]}: the digest has {len(value)} bytes instead of {length}")
    return value


_HEADERS = {"content-digest": "Content-Digest", "repr-digest": "Repr-Digest", "content-md5": "Content-MD5"}


def _malformed(name: str) -> BadRequest:
    example = "the MD5 digest in base64" if name == "content-md5" else "a value such as sha-256=:<base64>:"
    return BadRequest(f"{_HEADERS[name]} is malformed; expected {example}")


def repr_digest(sha256: bytes) -> str:
    """Return the ``Repr-Digest`` value for content with this SHA-256."""
    return f"sha-256=:{base64.b64encode(sha256).decode('ascii')}:"
