"""
Invitations: single-use tokens with which a user chooses a password.

A token is the user's name, a dot and a random secret. The user's record holds only its SHA-256.
"""

import hmac

from msgspec.structs import replace

from callfs.errors import AuthenticationFailed, Conflict
from callfs.fs.accounts.writer import Change, commit, read_account
from callfs.fs.context import FileContext
from callfs.metadata.accounts import Invitation, User, digest_of
from callfs.storage.context import MICROSECONDS

INVITATION_SECONDS = 7 * 86_400
MAX_INVITATION_SECONDS = 30 * 86_400

_SECRET_BYTES = 20


class Invitations:
    """
    The management of invitations. A user has at most one. The caller checks permissions.

    Methods that take a user's name raise the errors of :func:`callfs.fs.accounts.writer.read_account`.
    """

    def __init__(self, context: FileContext) -> None:
        self._context = context

    async def issue(
        self, name: str, seconds: int = INVITATION_SECONDS, by: str | None = None
    ) -> tuple[str, Invitation]:
        """
        Replace a user's invitation, and return the new one with its token.

        :param by: the administrator who issues it.
        :raises Conflict: the user is disabled.
        """
        context = self._context
        issuer_id = None if by is None else await context.users.account_id(by)
        issuer = None if by is None or issuer_id is None else (by, issuer_id)

        async def plan() -> Change[tuple[str, Invitation]]:
            account = await read_account(context, name)
            if account.user.is_disabled:
                raise Conflict(f"{name} is disabled; enable the user first")
            token = f"{name}.{context.token_bytes(_SECRET_BYTES).hex()}"
            invitation = Invitation(digest_of(token), context.credential_time() + seconds * MICROSECONDS, issuer)
            writes = tuple(account.replace(replace(account.user, invitation=invitation)))
            return Change((token, invitation), writes, invalidates=False)

        return await commit(context, plan)

    async def revoke(self, name: str) -> None:
        """Delete a user's invitation, if there is one."""

        async def plan() -> Change[None]:
            account = await read_account(self._context, name)
            return Change(None, tuple(account.replace(replace(account.user, invitation=None))), invalidates=False)

        await commit(self._context, plan)

    async def pending(self, user: User) -> Invitation | None:
        """Return a user's invitation, unless it has expired or its issuer is no longer an administrator."""
        invitation = user.invitation
        if invitation is None or invitation.is_expired(self._context.credential_time()):
            return None
        if invitation.issuer is None:
            return invitation
        name, user_id = invitation.issuer
        issuer = await self._context.users.record(name)
        is_valid = issuer is not None and issuer.id == user_id and issuer.is_admin and not issuer.is_disabled
        return invitation if is_valid else None

    async def find(self, token: str) -> tuple[str, User]:
        """
        Return the name and the record of the user whom a token invites.

        :raises AuthenticationFailed: the token is not valid. The message is the same for every reason.
        """
        name = token.rpartition(".")[0]
        return name, await self._invited(await self._context.users.record(name), token)

    async def accept(self, name: str, token: str, password_hash: str, display_name: str | None = None) -> User:
        """
        Use up an invitation to set the password, end all sessions, and return the new record.

        :param display_name: a parsed name that replaces the user's.
        :raises AuthenticationFailed: the token is no longer valid.
        """

        async def plan() -> Change[User]:
            account = await read_account(self._context, name)
            user = replace(await self._invited(account.user, token), password=password_hash).without_sessions()
            if display_name is not None:
                user = replace(user, display_name=display_name)
            return Change(user, tuple(account.replace(user)))

        return await commit(self._context, plan)

    async def _invited(self, user: User | None, token: str) -> User:
        invitation = None if user is None else await self.pending(user)
        if user is None or invitation is None or not hmac.compare_digest(invitation.digest, digest_of(token)):
            raise AuthenticationFailed(
                "this invitation has expired, was revoked or was already used; ask an administrator for a new one"
            )
        return user
