"""
Admits the users of a new configuration once the metadata store has recognized them.

A removal, and a named user's new key, take effect at once, so that a key can be revoked during a metadata outage. A
name that is new on this node, and an unknown key in ``auth.api_keys``, wait for the store. They could otherwise get
what belongs to somebody else.
"""

from collections import deque
from dataclasses import replace

from callfs.config.schema import AuthConfig, Config, Keys
from callfs.config.secret import Secret
from callfs.errors import CallFSError, Conflict
from callfs.fs.accounts.configured import ConfiguredUsers, Plan
from callfs.runtime.deferreds import Mutex, returns_deferred


class Admission:
    """
    The users whom a node has admitted.

    :param auth: the section with which the node starts.
    :ivar has_begun: whether the store has recognized the users of that section.
    """

    def __init__(self, users: ConfiguredUsers, auth: AuthConfig) -> None:
        self.has_begun = False
        self._users = users
        self._mutex = Mutex()
        self._latest = auth
        # Every configuration is recorded, in order: a user's absence from one makes the next a return.
        self._pending = deque([auth])
        self._names: set[str] = set()
        self._owners: dict[Secret, str] = {}
        self._salt = b""

    @property
    def has_pending(self) -> bool:
        """Whether a configuration is yet to be recorded."""
        return bool(self._pending)

    def submit(self, auth: AuthConfig) -> None:
        """Note the section of a reloaded configuration."""
        if (auth.named_keys(), auth.api_keys) != (self._latest.named_keys(), self._latest.api_keys):
            self._pending.append(auth)
            self._names &= auth.named_keys().keys()
        self._latest = auth

    @returns_deferred
    async def record(self) -> None:
        """
        Record the submitted configurations in the store, and admit their users.

        :raises CallFSError: the store failed. Call this again later. If only a write failed, as on a full disk,
            the users who need no deletion were admitted.
        """
        async with self._mutex:
            while self._pending:
                auth = self._pending[0]
                named = {user: [key.reveal() for key in keys] for user, keys in auth.named_keys().items()}
                plan = await self._users.plan(named, [key.reveal() for key in auth.api_keys])
                try:
                    await self._users.carry_out(plan)
                except Conflict:
                    continue
                except CallFSError:
                    self._admit(plan)
                    self._names.difference_update(plan.recognition.successors)
                    raise
                self._admit(plan)
                self._pending.popleft()

    def _admit(self, plan: Plan) -> None:
        self._names = set.intersection(*(set(auth.named_keys()) for auth in self._pending))
        self._owners = dict(zip(self._pending[0].api_keys, plan.recognition.owners, strict=True))
        self._salt = plan.recognition.salt
        self.has_begun = True

    def admitted(self, config: Config) -> Config:
        """Return the latest configuration with only the admitted users, and with the users of ``auth.api_keys``."""
        if not self.has_begun:
            return config  # the node serves nobody yet
        auth = config.auth
        if auth.root_user not in self._names:
            auth = replace(auth, root_user=None, root_password=None)
        named = {user: keys for user, keys in auth.api_key_users.items() if user in self._names}
        auth = replace(auth, api_key_users=named, numbered_keys=self._numbered_keys(auth), store_salt=self._salt)
        return replace(config, auth=auth)

    def _numbered_keys(self, auth: AuthConfig) -> dict[str, Keys]:
        numbered: dict[str, Keys] = {}
        if any(key not in self._owners for key in auth.api_keys):
            # An unknown key may be a rotation, whose user must not lose their unfinished uploads meanwhile.
            numbered = dict.fromkeys(self._owners.values(), ())
        for key in auth.api_keys:
            if (user := self._owners.get(key)) is not None:
                numbered[user] = (*numbered.get(user, ()), key)
        return numbered
