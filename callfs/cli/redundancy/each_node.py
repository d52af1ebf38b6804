"""Sends the same internal request to several nodes."""

from collections.abc import Collection, Mapping
from typing import Any

import click

from callfs.cli.connect import connect, node_url
from callfs.cli.json_report import record_item
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.config.schema import Config

_TIMEOUT_SECONDS = 10.0


def post_to_nodes(config: Config, client: DaemonClient, route: str, done: str, only: Collection[str] = ()) -> None:
    """
    Post to a route on every registered node, and print one line for each.

    :param client: a client for the daemon that lists the nodes.
    :param done: the text for a node that accepted the request.
    :param only: the IDs of the nodes to contact, if not all.
    :raises DaemonFailure: a node did not accept the request.
    """
    nodes, failed = client.get("/v1/internal/nodes")["nodes"], []
    for node in nodes:
        name = node["instance_id"]
        if only and name not in only:
            continue
        try:
            post_to_node(config, node, route, {}, client if len(nodes) == 1 else None, _TIMEOUT_SECONDS)
            record_item("requests", node=name, error=None)
            click.echo(f"{name}: {done}")
        except DaemonFailure as failure:
            click.echo(f"{name}: {failure}")
            record_item("requests", node=name, error=str(failure))
            failed.append(name)
    if failed:
        raise DaemonFailure(f"not started on {', '.join(failed)}")


def post_to_node(
    config: Config,
    node: Mapping[str, Any],
    route: str,
    body: Mapping[str, Any],
    client: DaemonClient | None,
    timeout_seconds: float,
) -> Any:
    """
    Post to a node in the list of ``/v1/internal/nodes``, and return its response, which must name the node.

    :param client: the client for the node, or ``None`` to connect to its registered URL.
    """
    name = node["instance_id"]
    url = config.instance_discovery.peer_endpoints.get(name, node["url"])
    if client is None:
        token_for = name if node.get("takes_token") else None
        client = connect(config, node_url(config, name, url), timeout_seconds, token_for=token_for)
    response = client.post(route, body)
    if response["instance_id"] != name:
        raise DaemonFailure(f"a different node, {response['instance_id']}, responded at {url}")
    return response
