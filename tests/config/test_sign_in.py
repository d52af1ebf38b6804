"""The settings for OpenID Connect and for the lifetime of links."""

import pytest

from callfs.config.display import render_config


def test_nested_keys(folder):
    text = "auth:\n  oidc:\n    issuer: https://id.example/\n    client_id: callfs\n"
    config = folder.load(text, CALLFS_AUTH__OIDC__CLIENT_SECRET="not-to-be-seen").config
    assert (config.auth.oidc.issuer, config.auth.oidc.client_id) == ("https://id.example", "callfs")
    assert "not-to-be-seen" in config.secrets()
    assert "not-to-be-seen" not in render_config(config)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("auth: {oidc: true}", "auth.oidc: "),
        ("auth: {oidc: {isuer: x}}", "auth.oidc.isuer: unknown; the closest known key is auth.oidc.issuer"),
        ("auth: {oidc: {issuer: 'https://id.example'}}", "auth.oidc.client_id: missing"),
        ("auth: {oidc: {issuer: 'http://id.example', client_id: a}}", "auth.oidc.issuer: must start with https://"),
        (
            "auth: {oidc: {issuer: 'http://[::1]', client_id: a}}\nserver: {page: false}",
            "auth.oidc.issuer: signing in",
        ),
        ("auth: {oidc: {groups_filter: ['files-{a,b']}}", "auth.oidc.groups_filter"),
        ("limits: {max_link_expiry: 366d}", "limits.max_link_expiry: must be from 1s to 365d"),
        ("limits: {max_link_expiry: 500ms}", "limits.max_link_expiry: must be from 1s to 365d"),
    ],
)
def test_problems(folder, text, problem):
    (found,) = folder.problems(text)
    assert found.startswith(problem)
