"""
Cursors for pages of the history.

A page can end at an item that its reader may not see. The position contains that item's path, so it is encrypted.
"""

from base64 import b64decode, urlsafe_b64encode
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from callfs.errors import BadRequest
from callfs.fs.history_items import Position
from callfs.ids import TokenBytes

_NONCE_BYTES = 12


Pass = Callable[[Position], AsyncGenerator[Position]]
"""A scan that continues after a position, and yields each position that it reaches."""


async def run_passes(passes: Sequence[Pass], after: Position) -> AsyncGenerator[Position]:
    """Run several passes as one. A position starts with the number of its pass."""
    first, *start = after or ("0",)
    for number in range(int(first), len(passes)):
        async with aclosing(passes[number](tuple(start) if number == int(first) else ())) as positions:
            async for position in positions:
                yield (str(number), *position)


class Cursors:
    """
    Converts between positions and cursors. A cursor is valid only for the ``request`` for which it was made.

    :param key: returns a key of 32 bytes that all nodes share.
    """

    def __init__(self, key: Callable[[], bytes], token_bytes: TokenBytes) -> None:
        self._key = key
        self._token_bytes = token_bytes

    def encode(self, request: str, position: Position | None) -> str | None:
        """Return the cursor for a position, or ``None`` after the last page."""
        if position is None:
            return None
        nonce = self._token_bytes(_NONCE_BYTES)
        sealed = AESGCM(self._key()).encrypt(nonce, msgspec.msgpack.encode(position), request.encode())
        return urlsafe_b64encode(nonce + sealed, padded=False).decode()

    def decode(self, request: str, cursor: str | None) -> Position:
        """Return the position of a cursor, which is empty for the first page."""
        if not cursor:
            return ()
        try:
            data = b64decode(cursor, b"-_", padded=False, ignorechars=b"")
            plain = AESGCM(self._key()).decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], request.encode())
        except InvalidTag, ValueError:
            raise BadRequest("the cursor is invalid or belongs to another request; start without one") from None
        return msgspec.msgpack.decode(plain, type=Position)
