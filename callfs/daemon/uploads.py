"""Construction of the resources for resumable uploads (part of the composition root)."""

from __future__ import annotations

import secrets
from urllib.parse import urlsplit

from callfs.backends.peer.forwarding import PeerRequestForwarder
from callfs.config.schema import Config
from callfs.daemon.storage import PeerClients
from callfs.fs.filesystem import Filesystem
from callfs.web.rest.files.placement_options import PlacementValidator
from callfs.web.tus.local import LocalUploads
from callfs.web.tus.remote import RemoteUploads
from callfs.web.tus.routes import InternalUploadResource, UploadResource


def upload_resources(
    config: Config, filesystem: Filesystem, placements: PlacementValidator, peer_clients: PeerClients
) -> tuple[object, ...]:
    """Build the upload resources for clients and for other nodes."""
    max_bytes, base_path = config.server.max_upload_bytes, urlsplit(config.external_url).path
    local = LocalUploads(filesystem.uploads, placements, max_bytes, secrets.token_bytes, base_path)
    forwarder = PeerRequestForwarder(peer_clients.peers, config.server.file_op_timeout)
    return (
        UploadResource(local, RemoteUploads(filesystem, forwarder)),
        InternalUploadResource(local, filesystem.users, placements.instance_id),
    )
