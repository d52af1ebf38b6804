"""Lists, ends and renews a user's sessions. :meth:`callfs.fs.accounts.keys.Keys.create_session` creates them."""

from msgspec.structs import replace

from callfs.errors import AuthenticationFailed, NotFound, PermissionDenied
from callfs.fs.accounts.keys import Keys, NewKey, SessionTerms
from callfs.fs.accounts.writer import CALLER, Change, commit, read_account
from callfs.fs.context import FileContext
from callfs.metadata.accounts import SESSIONS, Key, User, is_session
from callfs.metadata.records import Stored
from callfs.model import Principal
from callfs.storage.context import MICROSECONDS

CONFIRMATION_SECONDS = 300
"""How long a proof of identity lets a session create credentials."""


class Sessions:
    """
    The management of existing sessions. The caller checks permissions.

    Methods that take a user's name raise the errors of :func:`callfs.fs.accounts.writer.read_account`.
    """

    def __init__(self, context: FileContext, keys: Keys) -> None:
        self._context = context
        self._keys = keys

    async def of_user(self, name: str) -> list[Stored[Key]]:
        """Return a user's valid sessions, newest first. This reads the sessions of all users."""
        context = self._context
        user, now = (await read_account(context, name)).user, context.credential_time()
        found = [
            each
            async for each in SESSIONS.read_all(context.metadata)
            if _belongs_to(each.value, user)
            and not each.value.is_expired(now)
            and each.value.root_tag in (None, *context.users.root_tags)
        ]
        return sorted(found, key=lambda each: -each.value.created_at)

    async def end(self, name: str, session_id: str) -> None:
        """
        End one of a user's sessions.

        :raises NotFound: the user has no such session.
        """
        if session_id not in [each.name for each in await self.of_user(name)]:
            raise NotFound("there is no such session; it may have ended already")
        await self._keys.revoke(session_id)

    async def end_all(self, name: str, spared_id: str | None) -> None:
        """
        End a user's sessions, including those that are being created.

        :param spared_id: the ID of a credential that stays valid if it is one of these sessions.
        """
        context = self._context

        async def plan() -> Change[None]:
            account = await read_account(context, name)
            user = account.user.without_sessions()
            writes = list(account.replace(user))
            spared = await SESSIONS.read(context.metadata, spared_id) if spared_id else None
            if spared is not None and _belongs_to(spared.value, account.user):
                writes.append(spared.replace(replace(spared.value, session_epoch=user.session_epoch)))
            return Change(None, writes)

        await commit(context, plan)

    async def current(self, principal: Principal) -> Key | None:
        """
        Return the session that authenticated a principal, or ``None`` if a key did.

        :raises AuthenticationFailed: the session has ended.
        """
        if principal.key_id is None or not is_session(principal.key_id):
            return None
        credential = await self._context.users.credential(principal.key_id)
        if credential is None:
            raise AuthenticationFailed("the credentials are no longer valid")
        return credential.key

    async def check_confirmed(self, principal: Principal) -> None:
        """
        Check that a principal may create a credential. Only a session with a ``confirmation`` can fail this.

        :raises PermissionDenied: the last proof of identity is too old. The detail ``needs`` names the method.
        """
        if not is_session(principal.key_id or ""):
            return
        confirmation = (await self._read(principal)).value.confirmation
        if confirmation is None:
            return
        now = self._context.credential_time()
        if confirmation.at is not None and abs(now - confirmation.at) < CONFIRMATION_SECONDS * MICROSECONDS:
            return
        if confirmation.method == "provider":
            raise PermissionDenied("this needs a recent sign-in; sign in at your provider again", needs="provider")
        raise PermissionDenied("this needs your password; send it to /v1/me/confirmation first", needs="password")

    async def confirm(self, principal: Principal) -> None:
        """Record that the user of a session has just proved their identity."""

        async def plan() -> Change[None]:
            stored = await self._read(principal)
            if stored.value.confirmation is None:
                return Change(None, invalidates=False)
            confirmation = replace(stored.value.confirmation, at=self._context.credential_time())
            confirmed = replace(stored.value, confirmation=confirmation)
            return Change(None, (stored.replace(confirmed),), invalidates=False)

        await commit(self._context, plan)

    async def _read(self, principal: Principal) -> Stored[Key]:
        """Read a principal's session from the store, because a confirmation does not invalidate the caches."""
        stored = await SESSIONS.read(self._context.metadata, principal.key_id or "")
        if stored is None:
            raise AuthenticationFailed("the credentials are no longer valid")
        return stored

    async def renew(self, ended: Key, changed: User) -> NewKey:
        """
        Replace the session that made a change which ended all sessions. The new one expires at the same time.

        :param changed: the record that the change stored.
        """
        seconds = ((ended.expires_at or 0) - self._context.credential_time()) // MICROSECONDS
        terms = SessionTerms(ended.client_address, ended.label, seconds, ended.confirmation)
        CALLER.set(None)  # their credentials have just ended
        return await self._keys.create_session(ended.user, changed, ended.root_tag, terms)


def _belongs_to(session: Key, user: User) -> bool:
    return session.user_id == user.id and session.session_epoch == user.session_epoch
