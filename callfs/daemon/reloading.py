"""Application of a reloaded configuration in each process of a node, for settings that need no restart."""

from callfs.config.schema import Config
from callfs.daemon.layers.protocols import site_settings
from callfs.daemon.node import Node
from callfs.daemon.settings import (
    configured_users,
    cursor_salt,
    encode_secrets,
    load_keys,
    load_root_password,
    master_secrets,
)
from callfs.web.links.guard import embedded_limit


def apply_config(node: Node, config: Config) -> None:
    """Apply the keys, secrets, certificates, limits and log settings of this configuration."""
    apply_users(node, config)
    node.peer_clients.client.replace_secrets(config.auth.internal_proxy_secret)
    node.internal_secrets[:] = encode_secrets(config.auth.internal_proxy_secret)
    node.filesystem.replace_link_secrets(encode_secrets(config.auth.single_use_link_secret))
    node.webhook_sender.masters = master_secrets(config)
    node.webhook_sender.guard.allowed_networks = config.webhooks.allowed_networks
    node.notifier.configure(config.active_notifications)
    node.sign_in.reload(config)
    node.enrollment.config = config
    node.encryption.keys.path = config.encryption.key_file
    if node.s3_api is not None:
        node.s3_api.reload(config)
    node.certificates.reload(config)
    limits = config.limits
    node.queues.timeout_seconds = limits.queue_timeout
    node.filesystem.links.lifetime.max_seconds = int(limits.max_link_expiry)
    node.filesystem.policies.max_keep = int(limits.max_retention)
    node.filesystem.context.quotas.protected_seconds = limits.protect_history_for or 0
    node.limits.generate.replace(limits.link_generate_rate, limits.link_generate_burst)
    node.limits.download.replace(limits.download_rate, limits.download_burst)
    node.limits.embedded.replace(*embedded_limit(limits.download_rate, limits.download_burst))
    node.limits.auth_failures.replace(limits.auth_failures / 60, limits.auth_failures)
    apply_site_settings(node, config)


def apply_users(node: Node, config: Config) -> None:
    """Apply the users of this configuration, and their keys."""
    load_keys(node.keys, config)
    load_root_password(node.root_password, node.filesystem.users, config)
    node.filesystem.replace_users(
        configured_users(config), clean_up=node.site.ready and not node.processes.is_worker
    )
    node.filesystem.cursor_salt = cursor_salt(config)
    node.filesystem.context.quotas.single_key_users = config.auth.single_key_users()


def apply_site_settings(node: Node, config: Config) -> None:
    """Apply the settings of the listeners, which also depend on the current certificate."""
    for site in (node.site, node.metrics_site):
        site.settings = site_settings(config, node.certificates)
    node.transfers.transport_security = node.site.settings.transport_security
