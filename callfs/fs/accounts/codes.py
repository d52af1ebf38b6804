"""The cryptography of the second factor: TOTP (RFC 6238), the encryption of its secret, and recovery codes."""

import base64
import hmac
import re
import unicodedata
from collections.abc import Callable, Sequence
from contextlib import suppress

lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM
lazy from pyotp import HOTP, TOTP

from callfs.metadata.accounts import digest_of

STEP_SECONDS = 30
SECRET_BYTES = 20
SECRET_PATTERN = "^[A-Z2-7]{32}$"  # noqa: S105 - the form of a secret
RECOVERY_CODES = 10

_RECOVERY_CODE_BYTES = 10
"""80 bits cannot be guessed, online or from a fast hash."""

_NONCE_BYTES = 12


def new_secret(token_bytes: Callable[[int], bytes]) -> str:
    """Return a TOTP secret in Base32."""
    return base64.b32encode(token_bytes(SECRET_BYTES)).decode()


def provisioning_uri(secret: str, account: str) -> str:
    """Return the ``otpauth:`` URI that an authenticator app reads from a QR code."""
    return TOTP(secret).provisioning_uri(name=account, issuer_name="CallFS")


def normalized(code: str) -> str:
    """Return a code without the spaces, hyphens, capitals and wide characters that a person may type."""
    return re.sub(r"[\s-]", "", unicodedata.normalize("NFKC", code)).lower()


def is_totp(code: str) -> bool:
    """Return whether a code has the form of one from an authenticator app."""
    return re.fullmatch("[0-9]{6}", normalized(code)) is not None


def step_of(secret: str, code: str, seconds: int) -> int | None:
    """Return the latest time step in which a code is correct, among the current one and its two neighbors."""
    current, given = seconds // STEP_SECONDS, normalized(code).encode()
    steps = range(current - 1, current + 2)
    # TOTP.at converts to local time, which is ambiguous when daylight saving time ends.
    return max((step for step in steps if hmac.compare_digest(HOTP(secret).at(step).encode(), given)), default=None)


def new_recovery_codes(token_bytes: Callable[[int], bytes]) -> list[str]:
    """Return a set of recovery codes, such as ``k7qe-2mzd-x4ab-pw5c``."""
    texts = (base64.b32encode(token_bytes(_RECOVERY_CODE_BYTES)).decode().lower() for _ in range(RECOVERY_CODES))
    return ["-".join(re.findall("....", text)) for text in texts]


def recovery_digest(user_id: str, code: str) -> bytes:
    """Return the digest under which a recovery code is stored. It does not depend on the configuration."""
    return digest_of(f"{user_id} {normalized(code)}")


def seal(master: bytes, user_id: str, secret: str, token_bytes: Callable[[int], bytes]) -> bytes:
    """Encrypt a TOTP secret for one user's record."""
    nonce = token_bytes(_NONCE_BYTES)
    return nonce + AESGCM(_key(master)).encrypt(nonce, secret.encode(), user_id.encode())


def unseal(masters: Sequence[bytes], user_id: str, sealed: bytes) -> str | None:
    """Return a TOTP secret, or ``None`` if none of the master secrets decrypts it."""
    for master in masters:
        with suppress(InvalidTag):
            cipher = AESGCM(_key(master))
            return cipher.decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], user_id.encode()).decode()
    return None


def _key(master: bytes) -> bytes:
    return hmac.digest(master, b"callfs second factor", "sha256")
