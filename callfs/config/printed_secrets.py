"""
The secrets that are printed in the minimal configuration, and that everybody therefore knows.

A node starts with them, so that the example works as printed. :mod:`callfs.auth.printed_guard` confines them.
"""

from collections.abc import Iterator

from callfs.config.environment import variable_name
from callfs.config.schema import AuthConfig

PRINTED_SECRETS = frozenset(
    ("my-secret-api-key-at-least-16-chars", "my-internal-proxy-secret-16ch", "my-link-secret-at-least-16ch!")
)
INTERNAL_SECRET = "auth.internal_proxy_secret"  # noqa: S105 - the name of the setting
_ROOT_PASSWORD = "auth.root_password"  # noqa: S105 - the name of the setting


def printed_settings(auth: AuthConfig) -> Iterator[tuple[str, str]]:
    """Yield each printed secret that a configuration uses, after the full key of its setting."""
    named = [key for user, keys in auth.api_key_users.items() if user != auth.root_user for key in keys]
    settings = {
        "auth.api_key_users": named,
        _ROOT_PASSWORD: [] if auth.root_password is None else [auth.root_password],
        "auth.api_keys": auth.api_keys,
        INTERNAL_SECRET: auth.internal_proxy_secret,
        "auth.single_use_link_secret": auth.single_use_link_secret,
        "auth.key_secret": auth.key_secret,
    }
    for setting, secrets in settings.items():
        yield from ((setting, each.reveal()) for each in secrets if each.reveal() in PRINTED_SECRETS)


def refusal_text(setting: str) -> str:
    """Return what a client is told if it uses the printed secret of a setting from elsewhere."""
    variable = "CALLFS_ROOT_PASSWORD" if setting == _ROOT_PASSWORD else variable_name(setting)
    return (
        "this secret is a published example, so it works only from a loopback address and not through a proxy; "
        f"on the server, replace it in {setting} or {variable} with the output of 'openssl rand -hex 24'"
    )
