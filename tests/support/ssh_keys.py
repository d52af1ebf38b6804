"""SSH public keys for tests."""

import base64

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat


def public_line(comment="", key=None):
    """Return a public key in OpenSSH's form, by default a new one."""
    key = key or Ed25519PrivateKey.generate().public_key()
    return f"{key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()} {comment}".rstrip()


def blob_of(line):
    """Return the wire format of a key in OpenSSH's form."""
    return base64.b64decode(line.split()[1])


def private_text(form=PrivateFormat.OpenSSH):
    """Return the file of a new private key."""
    return Ed25519PrivateKey.generate().private_bytes(Encoding.PEM, form, NoEncryption()).decode()
