"""
SSH public keys, parsed from the files in which people save them.

The accepted forms are OpenSSH's single line and RFC 4716. No error message quotes the input, which may be a secret.
"""

import base64
import hashlib
import re
from collections.abc import Callable
from typing import NamedTuple

from callfs.errors import BadRequest

MAX_LENGTH = 16_384
"""The maximum size of a key file. That of the largest RSA key has 3 KiB."""

KEY_TYPES = ("ssh-ed25519", "ecdsa-sha2-nistp256", "ecdsa-sha2-nistp384", "ecdsa-sha2-nistp521", "ssh-rsa")
MIN_RSA_BITS = 2048
MAX_RSA_BITS = 16_384

_MAX_PIECES = 100
"""The maximum number of lines into which a key may be wrapped."""

_CREATE = "create another key with 'ssh-keygen -t ed25519'"
_DAMAGED = "the SSH public key is incomplete or damaged; copy the whole .pub file again"
# The last alternative is the start of an OpenSSH private key that was copied without its first line.
_PRIVATE = re.compile(r"BEGIN [A-Z0-9 ]{0,30}PRIVATE KEY|PuTTY-User-Key-File-|b3BlbnNzaC1rZXktdjE")
_START = re.compile(r"---- BEGIN SSH2 PUBLIC KEY ----|(?<!\S)(?P<type>(?:ssh|ecdsa|sk)-[\w@.-]{1,60})\s+(?=AAAA)")
_BLOB_START = re.compile(r"AAAA[B-Z][3HXn]N[zr]|AAAA[B-Z][2GWm]Vj")
"""The length of a key type, followed by "ss", "sk" or "ec", in base64."""

_Load = Callable[[str, str], bytes | None]


class SshPublicKey(NamedTuple):
    """
    An SSH public key of an accepted type and size.

    :param blob: the key in the SSH wire format (RFC 4253, section 6.6).
    :param comment: one line of printable text, possibly empty.
    """

    blob: bytes
    comment: str

    @property
    def line(self) -> str:
        """The key in OpenSSH's form."""
        return f"{_type_of(self.blob)} {base64.b64encode(self.blob).decode()} {self.comment}".rstrip()


def fingerprint(blob: bytes) -> str:
    """Return the fingerprint of a key in the wire format, as ``ssh-keygen -l`` prints it."""
    return "SHA256:" + base64.b64encode(hashlib.sha256(blob).digest()).decode().rstrip("=")


def parse_public_key(content: str | bytes, *, only_form: bool = False) -> SshPublicKey:
    """
    Return the only key in the content of a file.

    :param only_form: whether to leave the check of the key's numbers to the server. That needs no library.
    :raises BadRequest: the content is anything else, or the key's type or size is not accepted.
    """
    head = content[:MAX_LENGTH]
    text = (head.decode(errors="replace") if isinstance(head, bytes) else head).removeprefix("\ufeff")
    if "\0" in text:
        raise BadRequest("this is not an SSH public key in UTF-8; use the .pub file, and save it as UTF-8")
    if _PRIVATE.search(text):
        raise BadRequest(
            "this is a private key, which must stay secret; use its public key, usually in a file that ends in .pub"
        )
    if len(content) > MAX_LENGTH:
        raise BadRequest(f"this is too large for an SSH public key (over {MAX_LENGTH} bytes); use the .pub file")
    text = "\n".join(line for line in map(str.strip, text.splitlines()) if line and not line.startswith("#"))
    starts = list(_START.finditer(text))
    if not starts:
        raise BadRequest(
            "this is not an SSH public key, which starts like 'ssh-ed25519 AAAA' or "
            "'---- BEGIN SSH2 PUBLIC KEY ----'; use the .pub file"
        )
    if len(starts) > 1:
        raise BadRequest(f"there are {len(starts)} SSH public keys; register one at a time")
    (start,) = starts
    if start.start() > 0:
        raise BadRequest(
            "text precedes the SSH public key; remove it, because authorized_keys options would be ignored, and "
            "limit the key with a path, level and expiry instead"
        )
    body = text[start.end() :]
    load = _load_form if only_form else _load
    blob, comment = _parse_line(start["type"], body, load) if start["type"] else _parse_rfc_4716(body, load)
    return SshPublicKey(blob, "".join(filter(str.isprintable, " ".join(comment.split()))))


def _parse_line(key_type: str, body: str, load: _Load) -> tuple[bytes, str]:
    """Return the blob and the comment. A wrapped key ends with the first word that completes it."""
    _check_type(key_type)
    words = body.split()
    for count in range(1, min(len(words), _MAX_PIECES) + 1):
        if (blob := load(key_type, "".join(words[:count]))) is not None:
            return blob, " ".join(words[count:])
    raise BadRequest(_DAMAGED)


def _parse_rfc_4716(body: str, load: _Load) -> tuple[bytes, str]:
    """Return the blob and the comment."""
    lines = body.partition("---- END SSH2 PUBLIC KEY ----")[0].replace("\\\n", "").splitlines()
    if len(lines) == 1:
        lines = _split_joined(lines[0])
    headers = {name.lower(): value for name, colon, value in (line.partition(":") for line in lines) if colon}
    encoded = "".join(line for line in lines if ":" not in line)
    try:
        key_type = _type_of(base64.b64decode(encoded, validate=True))
    except ValueError:
        raise BadRequest(_DAMAGED) from None
    if not key_type:
        raise BadRequest(_DAMAGED)
    _check_type(key_type)
    if (blob := load(key_type, encoded)) is None:
        raise BadRequest(_DAMAGED)
    return blob, headers.get("comment", "").strip().removeprefix('"').removesuffix('"')


def _split_joined(line: str) -> list[str]:
    """Return the comment and the key of an RFC 4716 body that has lost its line breaks, as in a text field."""
    if (start := _BLOB_START.search(line)) is None:
        raise BadRequest(_DAMAGED)
    comment = line[: start.start()].partition("Comment:")[2]
    return [f"Comment:{comment}", "".join(line[start.start() :].split())]


def _type_of(blob: bytes) -> str:
    return blob[4 : 4 + int.from_bytes(blob[:4], "big")].decode("ascii")


def _check_type(key_type: str) -> None:
    if "-cert-" in key_type:
        raise BadRequest("SSH certificates are not supported; use the public key, in the .pub file without -cert")
    if key_type == "ssh-dss":
        raise BadRequest(f"DSA keys are too weak; {_CREATE}")
    if key_type.startswith("sk-"):
        # Conch parses these keys, but verifies their signatures as if they were those of ordinary keys.
        raise BadRequest(f"keys on a FIDO security key (ed25519-sk, ecdsa-sk) are not supported; {_CREATE}")
    if key_type not in KEY_TYPES:
        raise BadRequest(f"the type of the SSH key is not Ed25519, ECDSA or RSA; {_CREATE}")


def _load(key_type: str, encoded: str) -> bytes | None:
    """Return the canonical blob of a key in base64, or ``None`` if it is not a whole key of this type."""
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_ssh_public_key

    try:
        base64.b64decode(encoded, validate=True)  # cryptography skips other characters
        key = load_ssh_public_key(f"{key_type} {encoded}".encode())
    except ValueError, NotImplementedError, UnsupportedAlgorithm:
        return None
    if isinstance(key, RSAPublicKey) and not MIN_RSA_BITS <= key.key_size <= MAX_RSA_BITS:
        raise BadRequest(
            f"the RSA key has {key.key_size} bits, but needs {MIN_RSA_BITS} to {MAX_RSA_BITS}; {_CREATE}"
        )
    return base64.b64decode(key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).split()[1])


def _load_form(key_type: str, encoded: str) -> bytes | None:
    """Like :func:`_load`, but check only that the blob has exactly the fields of a public key of this type."""
    try:
        blob = base64.b64decode(encoded, validate=True)
        if _type_of(blob) != key_type:
            return None
    except ValueError:
        return None
    end = 0
    for _ in range(2 if key_type == "ssh-ed25519" else 3):
        end += 4 + int.from_bytes(blob[end : end + 4], "big")
    return blob if end == len(blob) else None
