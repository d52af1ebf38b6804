"""Decides from a person's claims whether they may sign in, and which groups they get."""

from collections.abc import Mapping
from typing import Any

from callfs.config.schema import OidcConfig
from callfs.errors import AuthenticationFailed, Conflict, PermissionDenied, ServiceUnavailable
from callfs.metadata.accounts import OIDC_PREFIX, is_oidc_group
from callfs.patterns import compile_pattern

Claims = Mapping[str, Any]

USER_INFO_FAILED = "callfs:user_info_failed"
"""The claim that is added if UserInfo was unavailable, so that the absence of other claims proves nothing."""


_MISSING = object()
_MAX_LOGGED_NAMES = 40


def _find(claims: Claims, name: str) -> object:
    """
    Return a claim by its name or by a dotted path, or ``_MISSING``.

    Names can contain dots themselves, as Auth0's URLs and Keycloak's client IDs do.
    """
    if name in claims:
        return claims[name]
    for outer, inner in claims.items():
        is_on_path = isinstance(inner, dict) and name.startswith(f"{outer}.")
        if is_on_path and (found := _find(inner, name[len(outer) + 1 :])) is not _MISSING:
            return found
    return _MISSING


def _has(claims: Claims, name: str) -> bool:
    return _find(claims, name) is not _MISSING


def text_claim(claims: Claims, name: str) -> str:
    """Return the claim with this name or dotted path, or an empty string unless it is text."""
    found = _find(claims, name)
    return found if isinstance(found, str) else ""


def is_complete(claims: Claims, settings: OidcConfig) -> bool:
    """Return whether an ID token has every claim that the settings use."""
    used = (
        (settings.name_claim, settings.create_users),
        (settings.groups_claim, settings.groups_filter or settings.allowed_groups),
        ("email", settings.allowed_domains),
        ("email_verified", settings.allowed_domains or (settings.create_users and settings.name_claim == "email")),
    )
    return all(_has(claims, name) for name, is_used in used if is_used)


def with_user_info(claims: Claims, info: Claims) -> dict[str, Any]:
    """
    Add the missing claims of an ID token from a UserInfo response (OpenID Connect Core 1.0, section 5.3.2).

    :raises AuthenticationFailed: the response has another subject.
    """
    if info.get("sub") != claims["sub"]:
        raise AuthenticationFailed("the identity provider's UserInfo response describes another person")
    merged = _merged(claims, info)
    if claims.get("email") != info.get("email"):  # the flag applies only to the address that came with it
        merged["email_verified"] = (claims if "email" in claims else info).get("email_verified")
    return merged


def _merged(claims: Claims, info: Claims) -> dict[str, Any]:
    """Merge nested claims too, because a path can begin in the ID token and end only in UserInfo."""
    nested = {
        name: _merged(claim, info[name])
        for name, claim in claims.items()
        if isinstance(claim, dict) and isinstance(info.get(name), dict)
    }
    return {**info, **claims, **nested}


def require_known(claims: Claims, name: str) -> None:
    """
    Check that a claim is present, or that the person is known not to have it.

    :raises ServiceUnavailable: the claim may be in UserInfo, which has failed.
    """
    if not _has(claims, name) and USER_INFO_FAILED in claims:
        raise ServiceUnavailable(
            f"the ID token lacks the claim {name}, and the identity provider's UserInfo endpoint failed; the "
            "server's log has the reason. To use only the ID token, set auth.oidc.userinfo to false",
            10.0,
        )


def require_known_groups(claims: Claims, settings: OidcConfig) -> None:
    """
    Like :func:`require_known`, for the groups claim.

    :raises Conflict: the provider has replaced the claim with a reference, as Entra ID does above 200 groups.
    """
    claim, references = claims.get(settings.groups_claim), claims.get("_claim_names")
    if claim is None and isinstance(references, dict) and settings.groups_claim in references:
        raise Conflict(
            "the identity provider left out your groups, because you have too many; an administrator can make it "
            "send only the groups that are assigned to this application, or set auth.oidc.groups_filter and "
            "allowed_groups to [] to use no groups"
        )
    require_known(claims, settings.groups_claim)


def check_admitted(claims: Claims, settings: OidcConfig) -> None:
    """
    Check that a person may sign in.

    :raises PermissionDenied: their domain or their groups are not allowed.
    """
    if settings.allowed_domains:
        require_known(claims, "email")
        require_known(claims, "email_verified")
        domains = tuple(f"@{domain.lower()}" for domain in settings.allowed_domains)
        if not str(claims.get("email")).lower().endswith(domains):
            raise PermissionDenied("you have no e-mail address in one of this server's auth.oidc.allowed_domains")
        if claims.get("email_verified") not in (True, "true"):
            raise PermissionDenied(
                "the identity provider has not verified your e-mail address, as auth.oidc.allowed_domains requires"
            )
    if settings.allowed_groups and set(settings.allowed_groups).isdisjoint(_claimed_groups(claims, settings)):
        require_known_groups(claims, settings)
        raise PermissionDenied("you are not a member of one of this server's auth.oidc.allowed_groups")


def groups_of(claims: Claims, settings: OidcConfig) -> list[str]:
    """Return the ``oidc:`` groups that match the filter. Unusable names are ignored."""
    return [
        OIDC_PREFIX + name
        for pattern in settings.groups_filter
        for name in _claimed_groups(claims, settings)
        if compile_pattern(pattern).match(name) and is_oidc_group(OIDC_PREFIX + name)
    ]


def groups_problem(claims: Claims, settings: OidcConfig) -> str | None:
    """Return why the groups claim is not usable, if the settings use it. The text has no values of claims."""
    if not (settings.groups_filter or settings.allowed_groups):
        return None
    claim = _find(claims, settings.groups_claim)
    if claim is _MISSING or claim is None:
        names = [name[:100] for name in sorted(claims) if name != USER_INFO_FAILED]
        return f"is missing; the provider sent {', '.join(names[:_MAX_LOGGED_NAMES])}"
    if not all(isinstance(each, str) for each in _entries(claim)):
        return "is neither a name, nor a list of names, nor an object whose keys are the names"
    return None


def _claimed_groups(claims: Claims, settings: OidcConfig) -> list[str]:
    """Return the names in the groups claim."""
    return [each for each in _entries(_find(claims, settings.groups_claim)) if isinstance(each, str)]


def _entries(claim: object) -> list[Any]:
    """Return the entries of a groups claim. Those that are not text have an unexpected shape."""
    if isinstance(claim, dict) and all(map(_is_role_value, claim.values())):
        return [name for name, value in claim.items() if value is not False]
    return claim if isinstance(claim, list) else [claim]


def _is_role_value(value: object) -> bool:
    """
    Return whether an object's key with this value is a role: a flag, or Zitadel's map of organizations.

    The keys of Keycloak's ``realm_access`` and ``resource_access`` are not, and must not become groups.
    """
    if isinstance(value, dict):
        return bool(value) and all(isinstance(each, str) for each in value.values())
    return isinstance(value, bool)
