"""
The tokens that replace the internal secret in requests to diskless nodes.

The address of such a node can pass to another program while the node is still registered. That program then gets a
token that does not reveal the secret, and that no other node accepts.
"""

import hmac

from callfs.config.secret import Secret


def node_token(secret: Secret, instance_id: str) -> str:
    """Return the bearer token for the internal routes of one node."""
    return hmac.new(secret.reveal().encode(), f"callfs node token {instance_id}".encode(), "sha256").hexdigest()
