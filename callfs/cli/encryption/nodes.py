"""Requests to the encryption routes of the registered nodes."""

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any

from callfs.cli.redundancy.each_node import post_to_node
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.config.schema import Config

ROUTES = "/v1/internal/encryption"
_TIMEOUT_SECONDS = 60.0

Post = Callable[[str, Mapping[str, Any]], Any]


def ask_nodes(
    config: Config, client: DaemonClient, route: str, body: Mapping[str, Any], skipped: Collection[str] = ()
) -> tuple[dict[str, Any], dict[str, DaemonFailure]]:
    """Post to a route below :data:`ROUTES` on every node. Return the responses and the errors, by node."""
    return visit_nodes(config, client, lambda post: post(f"{ROUTES}/{route}", body), skipped)


def visit_nodes(
    config: Config, client: DaemonClient, visit: Callable[[Post], Any], skipped: Collection[str] = ()
) -> tuple[dict[str, Any], dict[str, DaemonFailure]]:
    """Call ``visit`` with a function that posts to each node. Return the results and the errors, by node."""
    nodes, responses, errors = client.get("/v1/internal/nodes")["nodes"], {}, {}
    for node in nodes:
        if (name := node["instance_id"]) in skipped:
            continue
        try:
            own = client if len(nodes) == 1 else None
            responses[name] = visit(partial(_post, config, node, own))
        except DaemonFailure as failure:
            errors[name] = DaemonFailure(str(failure).rstrip("."), failure.code)
    return responses, errors


def _post(config: Config, node: Any, own: DaemonClient | None, path: str, body: Mapping[str, Any]) -> Any:
    return post_to_node(config, node, path, body, own, _TIMEOUT_SECONDS)


def describe(errors: Mapping[str, object]) -> str:
    """Return one line for each node, to append to a message."""
    return "".join(f"\n  node {name}: {error}" for name, error in errors.items())
