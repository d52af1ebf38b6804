"""
Records when each stored key was last used.

The time is a field of the key's record, and changes by compare-and-set. All processes together therefore write it
at most once an hour, and never recreate a revoked key. Cached keys stay valid, because no permission depends on it.
"""

import math
from contextlib import suppress

from msgspec.structs import replace

from callfs.errors import CallFSError
from callfs.fs.context import FileContext
from callfs.fs.users import MAX_CACHED
from callfs.metadata.accounts import KEYS, is_session
from callfs.metadata.commands import WriteRecords
from callfs.model import Principal
from callfs.storage.context import MICROSECONDS

INTERVAL_SECONDS = 3600.0
RETRY_SECONDS = 60.0


class LastUse:
    """The recorder of one process."""

    def __init__(self, context: FileContext) -> None:
        self._context = context
        self._seconds = context.clock.seconds
        self._due_seconds: dict[str, float] = {}
        """The time before which a key's use needs no work, by the key's ID."""

    def note(self, principal: Principal) -> None:
        """Note that a client has proved that it has a principal's key. This neither waits nor fails."""
        key_id = principal.key_id
        if key_id is None or self._seconds() < self._due_seconds.get(key_id, -math.inf) or is_session(key_id):
            return
        if len(self._due_seconds) >= MAX_CACHED:
            self._due_seconds.clear()
        self._due_seconds[key_id] = self._seconds() + RETRY_SECONDS
        self._context.background.run(self._record(key_id))

    async def _record(self, key_id: str) -> None:
        context = self._context
        with suppress(CallFSError):  # another process was faster, or a later use tries again
            if (stored := await KEYS.read(context.metadata, key_id)) is None:
                return
            now, last = context.credential_time(), stored.value.last_used_at
            # A time far in the future comes from a wrong clock, and is replaced too.
            if last is None or abs(now - last) >= INTERVAL_SECONDS * MICROSECONDS:
                write = stored.replace(replace(stored.value, last_used_at=now, is_unused=False))
                await context.metadata.apply(WriteRecords(at=context.now(), lock="accounts", writes=(write,)))
                last = now
            self._due_seconds[key_id] = self._seconds() + INTERVAL_SECONDS - (now - last) / MICROSECONDS
