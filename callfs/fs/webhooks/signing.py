"""
Signatures according to Standard Webhooks (https://www.standardwebhooks.com).

A webhook's secret is an HMAC of its ID under a master secret from the configuration. The metadata store holds only
the master secret's fingerprint, so neither the store nor a backup of it can sign a message.
"""

import hmac
from base64 import b64encode
from collections.abc import Sequence


def fingerprint(master: bytes) -> str:
    """Return a name for a master secret that does not reveal it."""
    return hmac.digest(master, b"callfs fingerprint", "sha256")[:8].hex()


def signing_key(masters: Sequence[bytes], master_fingerprint: str, hook_id: str) -> bytes | None:
    """Return a webhook's key, or ``None`` if none of the master secrets has the fingerprint."""
    for master in masters:
        if fingerprint(master) == master_fingerprint:
            return hmac.digest(master, b"callfs webhook\0" + hook_id.encode(), "sha256")
    return None


def secret_text(key: bytes) -> str:
    """Return a key in the form that receivers configure."""
    return f"whsec_{b64encode(key).decode()}"


def signature_headers(key: bytes, message_id: str, now: int, body: bytes) -> dict[str, str]:
    """Return the headers that identify and sign one delivery attempt at the timestamp ``now``."""
    seconds = str(now // 1_000_000)
    signature = hmac.digest(key, f"{message_id}.{seconds}.".encode() + body, "sha256")
    return {
        "webhook-id": message_id,
        "webhook-timestamp": seconds,
        "webhook-signature": f"v1,{b64encode(signature).decode()}",
    }
