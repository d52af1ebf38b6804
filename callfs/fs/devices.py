"""
Names the credentials in the history, also after they have ended.

Everybody who sees a change also sees the ID of its key, which is no secret and lets them undo that device. A label
is shown only to the key's user and to administrators. A key that is limited to a path sees only its own.
"""

import re
from dataclasses import dataclass
from typing import Literal

from callfs.fs.context import FileContext
from callfs.metadata.accounts import FORMER_KEYS, KEY_ID_PATTERN, KEYS, SESSIONS, FormerKey, Key, is_session
from callfs.metadata.history.authors import CONFIGURED, UNKNOWN, Actor
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Principal
from callfs.paths import ROOT

DeviceKind = Literal["key", "session", "config", "link", "job", "unknown"]
_WITHOUT_KEY: dict[str, DeviceKind] = {CONFIGURED: "config", "link": "link", "job": "job", UNKNOWN: "unknown"}


@dataclass(frozen=True)
class Device:
    """A credential as a principal may see it. ``has_ended`` is shown to the same principals as ``label``."""

    user: str
    kind: DeviceKind
    key_id: str | None = None
    label: str = ""
    has_ended: bool = False


async def find_key(metadata: IMetadataStore, key_id: str) -> Key | FormerKey | None:
    """Return the record of a key or session, or what remains of it. ``key_id`` can be any text."""
    if not re.fullmatch(KEY_ID_PATTERN, key_id):
        return None
    kind = SESSIONS if is_session(key_id) else KEYS
    stored = await kind.read(metadata, key_id) or await FORMER_KEYS.read(metadata, key_id)
    return None if stored is None else stored.value


class Devices:
    """One request's view of the credentials. It reads each only once."""

    def __init__(self, context: FileContext, principal: Principal) -> None:
        self._context = context
        self._principal = principal
        self._known: dict[Actor, Device] = {}

    async def of(self, actor: Actor) -> Device:
        """Return the device that made a change."""
        if actor not in self._known:
            self._known[actor] = await self._read(actor.user, actor.credential)
        return self._known[actor]

    async def _read(self, user: str, credential: str) -> Device:
        if credential in _WITHOUT_KEY:
            return Device(user, _WITHOUT_KEY[credential])
        kind: DeviceKind = "session" if is_session(credential) else "key"
        key = await find_key(self._context.metadata, credential)
        if key is None or not await self._may_see_label(credential, key):
            return Device(user, kind, credential)
        return Device(user, kind, credential, key.label, await self._context.users.credential(credential) is None)

    async def _may_see_label(self, key_id: str, key: Key | FormerKey) -> bool:
        principal = self._principal
        if principal.is_admin or principal.key_id == key_id:
            return True
        if key.user != principal.user or principal.scope != ROOT:
            return False
        account = await self._context.users.record(principal.user)
        return account is not None and account.id == key.user_id  # a name can be given out again
