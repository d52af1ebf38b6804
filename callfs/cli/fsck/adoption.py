"""Adoption of a new data directory as the replacement for a node's lost disk."""

import click

from callfs.backends.localfs.identity import Identity
from callfs.backends.localfs.root import DataDirectory, RootUnusable
from callfs.cli.connect import connect
from callfs.client.daemon import DaemonFailure
from callfs.config.schema import Config
from callfs.errors import StartupError
from callfs.metadata.commands import RegisterInstance
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Instance
from callfs.offline.keys import read_encryption

_HEARTBEAT_TIMEOUT_MICROSECONDS = 60_000_000
_PROBE_TIMEOUT_SECONDS = 5.0


class NodeAlive(StartupError):
    """The data directory would replace one that a running node is still using."""


def adopt_at_first_start(root: DataDirectory) -> None:
    """
    Let the daemon register a locked data directory as this node's once it has joined the cluster.

    :raises RootUnusable: the directory is not new.
    """
    if root.identity() is not None or root.has_blobs():
        raise RootUnusable(
            f"{root.path} is not empty, so it needs no adoption; start the daemon and join the cluster"
        )
    root.adoption_marker.touch(0o600)
    click.echo(f"This node will use the data directory {root.path}. Start it, and run 'callfs cluster join'.")


async def adopt(
    store: IMetadataStore, root: DataDirectory, identity: Identity | None, config: Config, now: int
) -> None:
    """
    Register a data directory as this node's.

    If an earlier call wrote the directory's identity but failed to register it, that identity is kept.

    :param identity: the identity stored in the directory, or ``None`` if it has none yet.
    :param now: the current time in microseconds since the Unix epoch.
    :raises NodeAlive: a daemon with this node's ID is running elsewhere, and its files would be considered lost.
    """
    instance_id = config.instance_discovery.instance_id
    for instance in await store.instances():
        if instance.id == instance_id and _is_alive(instance, config, now):
            raise NodeAlive(
                f"{instance_id} is running at {instance.api_endpoint} with its own data directory. If this is a "
                "different node, give it a different instance_discovery.instance_id. If this node replaces that "
                "one, stop that one first" + (" and wait a minute" if config.server.acme_domains else "")
            )
    fingerprints = (await read_encryption(store)).fingerprints
    await store.apply(
        RegisterInstance(
            at=now,
            instance_id=instance_id,
            root_id=(identity or root.adopt(store.store_id, None, fingerprints)).root_id,
            api_endpoint=config.advertise_url,
            replace_root=True,
        )
    )
    click.echo(f"This node now uses the data directory {root.path}.")


def _is_alive(instance: Instance, config: Config, now: int) -> bool:
    """
    Return whether the node sent a recent heartbeat and still responds.

    A node sends heartbeats only while it has its data directory.
    """
    if now - instance.last_seen_at > _HEARTBEAT_TIMEOUT_MICROSECONDS:
        return False
    if config.server.acme_domains:
        # The public name may lead to another host, and the new directory lacks the certificate for a local request.
        return True
    try:
        connect(
            config, instance.api_endpoint, _PROBE_TIMEOUT_SECONDS, own_certificate=True, token_for=instance.id
        ).get("/v1/internal/nodes")
    except DaemonFailure as failure:
        # An error response also shows that the node is alive. The new node may have a different internal secret.
        return bool(failure.code)
    return True
