"""
Checks that a joining node has the cluster's encryption keys, which are never transferred.

A node without them would count toward the quorum, and then exit. The member checks again when it adds the node.
"""

from collections.abc import Callable
from typing import Any

from callfs.cli.cluster.enrollment import ROUTES, required_keys
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.encryption.keys import Fingerprints, Keyring
from callfs.errors import KeysUnusable


def require_keys(keys: Keyring, required: Fingerprints) -> None:
    """Raise :class:`KeysUnusable` unless a new node's key file has all of the cluster's keys."""
    if required and keys.path is None:
        raise KeysUnusable(
            "the cluster is encrypted, so nothing was changed. Copy a member's key file to this machine, and name "
            "it with --key-file"
        )
    keys.check(required, "the cluster")


def request_join(member: DaemonClient, node: dict[str, str], connect_to_node: Callable[[], DaemonClient]) -> Any:
    """
    Ask a member to add a running node, and return its response.

    :param node: the body of the request.
    :raises KeysUnusable: the node has not loaded one of the cluster's keys. Nothing was changed.
    """
    if not (required := required_keys(member.get(f"{ROUTES}/status"))):
        return member.post(f"{ROUTES}/join", node)
    client = connect_to_node()
    status = client.get(f"{ROUTES}/status")
    if status["node_id"] != node["node_id"]:
        raise DaemonFailure(f"a different node, {status['node_id']}, responded at {client.url}")
    loaded = status.get("loaded_keys", {})
    for number, fingerprint in required.items():
        if loaded.get(str(number)) != fingerprint:
            raise KeysUnusable(
                f"node {node['node_id']} has not loaded the cluster's encryption key {number} (fingerprint "
                f"{fingerprint}), so it was not added. Set its encryption.key_file to a copy of a member's key "
                "file, and restart it"
            )
    return member.post(f"{ROUTES}/join", {**node, "loaded_keys": loaded})
