"""Builds the lookups of the other nodes' addresses, from which a printed internal secret is accepted."""

from functools import partial
from typing import Any

from callfs.auth.printed_guard import NodeAddresses
from callfs.config.schema import Config
from callfs.fs.webhooks.addresses import resolve_host
from callfs.metadata.interfaces import IMetadataStore


def build_peer_addresses(config: Config, reactor: Any, store: IMetadataStore) -> list[NodeAddresses]:
    """Return the nodes in the configuration, which need no metadata, and then those that have registered."""

    async def configured() -> list[str]:
        raft = config.raft
        nodes = [*config.instance_discovery.peer_endpoints.items()]
        if config.raft_metadata:
            nodes += [*raft.api_peer_endpoints.items(), *((node, f"//{at}") for node, at in raft.peers.items())]
        return _urls_of_cluster(config, nodes)

    async def registered() -> list[str]:
        return _urls_of_cluster(config, [(node.id, node.api_endpoint) for node in await store.instances()])

    resolve = partial(resolve_host, reactor)
    return [NodeAddresses(urls, resolve, reactor.seconds) for urls in (configured, registered)]


def _urls_of_cluster(config: Config, nodes: list[tuple[str, str]]) -> list[str]:
    """Return the URLs of all nodes, including this one for its commands, or nothing if there is no other."""
    own = (config.instance_discovery.instance_id, config.raft_node_id)
    return [url for _, url in nodes] if any(node not in own for node, _ in nodes) else []
