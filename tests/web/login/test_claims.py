"""The groups in the claims of different providers."""

import pytest

from callfs.config.schema import OidcConfig
from callfs.web.login.claims import groups_of, groups_problem, is_complete, with_user_info

KEYCLOAK = {"realm_access": {"roles": ["a"]}, "resource_access": {"files.example.org": {"roles": ["a"]}}}
ZITADEL = "urn:zitadel:iam:org:project:roles"


@pytest.mark.parametrize(
    ("name", "claims"),
    [
        ("groups", {"groups": "a"}),
        ("realm_access.roles", KEYCLOAK),
        ("resource_access.files.example.org.roles", KEYCLOAK),
        ("https://example.org/roles", {"https://example.org/roles": ["a"]}),
        ("x.y", {"x": {"y": ["b"]}, "x.y": ["a"]}),
        (ZITADEL, {ZITADEL: {"a": {"1234": "example.zitadel.cloud"}}}),
        ("roles", {"roles": {"a": True, "admin": False}}),
    ],
)
def test_usable_claims(name, claims):
    settings = OidcConfig(groups_claim=name)
    assert groups_of(claims, settings) == ["oidc:a"]
    assert groups_problem(claims, settings) is None
    assert is_complete(claims, settings)


@pytest.mark.parametrize(
    ("name", "claims", "problem"),
    [
        ("groups", KEYCLOAK, "is missing; the provider sent realm_access, resource_access"),
        ("realm_access.roles.a", KEYCLOAK, "is missing"),
        ("realm_access", KEYCLOAK, "is neither"),
        ("resource_access", KEYCLOAK, "is neither"),
        ("groups", {"groups": [{"name": "a"}, 7]}, "is neither"),
    ],
)
def test_unusable_claims(name, claims, problem):
    assert groups_of(claims, OidcConfig(groups_claim=name)) == []
    assert groups_problem(claims, OidcConfig(groups_claim=name)).startswith(problem)
    assert groups_problem(claims, OidcConfig(groups_claim=name, groups_filter=())) is None


def test_a_path_can_end_in_user_info():
    settings = OidcConfig(groups_claim="resource_access.files.example.org.roles")
    token = {"sub": "s", "resource_access": {"account": {"roles": ["b"]}}}
    assert not is_complete(token, settings)
    assert groups_of(with_user_info(token, {"sub": "s", **KEYCLOAK}), settings) == ["oidc:a"]
