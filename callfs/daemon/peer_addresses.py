"""Builds the lookups of the other nodes' addresses, from which a printed internal secret is accepted."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred

from callfs.auth.printed_guard import NodeAddresses, PrintedGuard
from callfs.config.printed_secrets import INTERNAL_SECRET, PRINTED_SECRETS
from callfs.config.schema import Config
from callfs.fs.webhooks.addresses import resolve_host
from callfs.metadata.interfaces import IMetadataStore
from callfs.runtime.deferreds import returns_deferred


def build_peer_addresses(config: Config, reactor: Any, store: IMetadataStore) -> list[NodeAddresses]:
    """Return the nodes in the configuration, which need no metadata, and then those that have registered."""

    async def registered() -> list[str]:
        return _urls_of_cluster(config, [(node.id, node.api_endpoint) for node in await store.instances()])

    return _configured_and(registered, config, reactor)


def build_raft_address_check(
    config: Config, reactor: Any, members: Callable[[], Mapping[str, str]]
) -> Callable[[bytes, str], Deferred[bool]]:
    """
    Return the function that decides whether an IP address may use a secret at the Raft port.

    :param members: returns the members' Raft addresses, by node ID. It must not need a quorum.
    """

    async def of_members() -> list[str]:
        return _urls_of_cluster(config, [(node, f"//{at}") for node, at in members().items()])

    guard = PrintedGuard()
    guard.settings = dict.fromkeys(PRINTED_SECRETS, INTERNAL_SECRET)
    guard.peers = _configured_and(of_members, config, reactor)

    @returns_deferred
    async def allows(secret: bytes, address: str) -> bool:
        return await guard.allows_internal(secret.decode(errors="replace"), address, ())

    return allows


def _configured_and(
    others: Callable[[], Awaitable[list[str]]], config: Config, reactor: Any
) -> list[NodeAddresses]:
    async def configured() -> list[str]:
        raft = config.raft
        nodes = [*config.instance_discovery.peer_endpoints.items()]
        if config.raft_metadata:
            nodes += [*raft.api_peer_endpoints.items(), *((node, f"//{at}") for node, at in raft.peers.items())]
        return _urls_of_cluster(config, nodes)

    resolve = partial(resolve_host, reactor)
    return [NodeAddresses(urls, resolve, reactor.seconds) for urls in (configured, others)]


def _urls_of_cluster(config: Config, nodes: list[tuple[str, str]]) -> list[str]:
    """Return the URLs of all nodes, including this one for its commands, or nothing if there is no other."""
    own = (config.instance_discovery.instance_id, config.raft_node_id)
    return [url for _, url in nodes] if any(node not in own for node, _ in nodes) else []
