"""Maps the claims of an ID token to a user. The issuer and the subject identify the user, never a name."""

import shlex
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from msgspec.structs import replace
from twisted.logger import Logger

from callfs.config.schema import OidcConfig
from callfs.errors import BadRequest, Conflict, PermissionDenied
from callfs.fs.accounts.groups import with_groups
from callfs.fs.filesystem import Filesystem
from callfs.metadata.accounts import Identity, User, check_name, is_oidc_group
from callfs.web.login.claims import (
    check_admitted,
    groups_of,
    groups_problem,
    require_known,
    require_known_groups,
    text_claim,
)

_log = Logger()


def with_claimed_groups(name: str, user: User, claimed: list[str]) -> User:
    """Return a record whose ``oidc:`` groups are exactly ``claimed``. Its other groups stay."""
    try:
        return with_groups(name, user, [*(each for each in user.groups if not is_oidc_group(each)), *claimed])
    except Conflict as error:
        raise Conflict(f"{error.message}; an administrator can select fewer with auth.oidc.groups_filter") from None


class Identities:
    """A lookup of users by their identity, which creates them if the settings allow it."""

    def __init__(self, filesystem: Filesystem) -> None:
        self._users = filesystem.users
        self._accounts = filesystem.accounts

    async def user_of(self, issuer: str, claims: Mapping[str, Any], settings: OidcConfig) -> tuple[str, User]:
        """
        Return the name and the record of the user who has signed in, after updating their ``oidc:`` groups.

        A user without a display name gets the one in the claim ``name``.

        :raises PermissionDenied: the person is not admitted, or has no user and none can be created.
        :raises Conflict: the user would be in too many groups.
        """
        if problem := groups_problem(claims, settings):
            _log.warn(
                "the claim {claim} of {subject} {problem}. If this person has groups, correct "
                "auth.oidc.groups_claim or the provider's settings. To use no groups, set auth.oidc.groups_filter "
                "to []",
                event="oidc_groups_unusable",
                claim=settings.groups_claim,
                subject=claims["sub"],
                problem=problem,
            )
        check_admitted(claims, settings)
        identity, groups = Identity(issuer, claims["sub"]), groups_of(claims, settings)
        display_name = self._display_name(claims)
        name = await self._accounts.find(identity)
        if name is None:
            if not settings.create_users:
                raise _unknown(identity, "you have no account on this server")
            require_known(claims, settings.name_claim)
            if settings.name_claim == "email" and claims.get("email_verified") in (False, "false"):
                raise _unknown(identity, "the identity provider has not verified your e-mail address")
            name = await self._create(
                identity, text_claim(claims, settings.name_claim), settings.name_claim, groups, display_name
            )
        user = await self._users.record(name)

        def update(current: User) -> User:
            if settings.groups_filter and any(map(is_oidc_group, current.groups)):
                require_known_groups(claims, settings)  # neither keep nor remove memberships without evidence
            if current.identity != identity:
                return current
            named = replace(current, display_name=current.display_name or display_name)
            return with_claimed_groups(name, named, groups)

        # A change takes over a second to reach all nodes, so most sign-ins should make none.
        if user is not None and update(user) != user:
            user = await self._accounts.change(name, update)
        if user is None or user.identity != identity:
            raise _unknown(identity, "you have no account on this node")
        return name, user

    def _display_name(self, claims: Mapping[str, Any]) -> str:
        """Return the claimed display name. One that cannot be stored must not prevent the sign-in."""
        if isinstance(claimed := claims.get("name"), str):
            with suppress(BadRequest):
                return self._accounts.display_names.parse(claimed)
        return ""

    async def _create(self, identity: Identity, name: str, claim: str, groups: list[str], display_name: str) -> str:
        """Create a restricted user, and return their name."""
        try:
            check_name("user", name)
        except BadRequest as error:
            problem = f"unusable: {error.message}" if name else "missing"
            advice = "auth.oidc.name_claim can select another, such as email"
            raise _unknown(identity, f"the claim {claim} is {problem} ({advice})") from None
        with_claimed_groups(name, User(id="", created_at=0), groups)  # refuse before an account exists
        with suppress(Conflict):  # a concurrent sign-in may have created the user
            await self._accounts.add(
                name,
                lambda user: replace(user, is_restricted=True, identity=identity, display_name=display_name),
                with_key=False,
                may_reuse=False,  # many providers let people choose their names
            )
        created = await self._accounts.find(identity)
        if created is None:
            raise _unknown(identity, f"the user name {name} is taken")
        return created


def _unknown(identity: Identity, problem: str) -> PermissionDenied:
    command = f"callfs user identity NAME {shlex.quote(identity.subject)}"
    return PermissionDenied(f"{problem}; an administrator can connect you to an account with: {command}")
