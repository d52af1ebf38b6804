"""Determines which changed keys a running daemon can apply and which require a restart."""

from dataclasses import dataclass, replace

from callfs.config.schema import Config

CERTIFICATE_KEYS = ("server.cert_file", "server.key_file")
RELOADABLE_KEYS = (
    "auth.",
    "log.level",
    "log.format",
    "log.slow_request",
    "limits.",
    "webhooks.",
    "notifications.",
    "encryption.",
    *CERTIFICATE_KEYS,
)
"""Keys and key prefixes that take effect on SIGHUP. All other keys require a restart."""
_MEMORY = "limits.memory"
"""An exception, because it has decided the number of processes."""


@dataclass(frozen=True)
class Changes:
    """
    The changed keys, in the order of the configuration reference.

    :param reloadable: the keys that take effect immediately.
    :param after_restart: the keys that require a restart, which must be reported to the operator.
    """

    reloadable: tuple[str, ...]
    after_restart: tuple[str, ...]


def reloadable_changes(old: Config, new: Config) -> Changes:
    """Compare two configurations, and split the changed keys by whether they can be reloaded."""
    before = dict(old.items())
    changed = [key for key, value in new.items() if value != before[key]]
    reloadable = (
        RELOADABLE_KEYS
        if _can_reload_certificate(old, new)
        else tuple(name for name in RELOADABLE_KEYS if name not in CERTIFICATE_KEYS)
    )
    immediate = tuple(key for key in changed if key.startswith(reloadable) and key != _MEMORY)
    return Changes(immediate, tuple(key for key in changed if key not in immediate))


def _can_reload_certificate(old: Config, new: Config) -> bool:
    """Return false if the port would switch between HTTP, certificate files and ACME, which needs a restart."""
    return old.tls == new.tls and not old.server.acme_domains and not new.server.acme_domains


def apply_reload(old: Config, new: Config) -> Config:
    """Return the effective configuration after a reload. Keys that require a restart keep their old values."""
    server = old.server
    if _can_reload_certificate(old, new):
        server = replace(server, cert_file=new.server.cert_file, key_file=new.server.key_file)
    log = replace(new.log, audit_path=old.log.audit_path)
    return replace(
        old,
        server=server,
        auth=new.auth,
        log=log,
        limits=replace(new.limits, memory=old.limits.memory),
        webhooks=new.webhooks,
        notifications=new.notifications,
        encryption=new.encryption,
    )
