"""The resources whose routes a node serves. A request goes to the first route that matches."""

import secrets
import time
from collections.abc import Awaitable, Callable
from functools import partial
from urllib.parse import urlsplit

from callfs.backends.peer.forwarding import PeerRequestForwarder
from callfs.config.schema import Config
from callfs.daemon.layers.adapters import Adapters
from callfs.daemon.layers.auth import Auth
from callfs.daemon.layers.files import Files
from callfs.daemon.layers.runtime import Runtime
from callfs.daemon.node_jobs import Jobs
from callfs.daemon.process import CLOCK, wall_clock
from callfs.fs.filesystem import Filesystem
from callfs.jobs.bucket.recall import recall_batch
from callfs.jobs.health.acknowledgments import acknowledge
from callfs.storage.cluster_state import read_cluster
from callfs.storage.content.verified import require_checksums
from callfs.storage.context import StorageContext
from callfs.storage.discard import is_fenced
from callfs.web.internal.blobs import InternalBlobResource
from callfs.web.internal.bucket import BucketReportResource
from callfs.web.internal.cluster import ClusterResource
from callfs.web.internal.encryption import EncryptionResource
from callfs.web.internal.erase import EraseOrderResource
from callfs.web.internal.health import SelfReportResource
from callfs.web.internal.imports import ImportResource
from callfs.web.internal.inline import InlineContentResource
from callfs.web.internal.nodes import NodeResource
from callfs.web.internal.redundancy import RedundancyResource
from callfs.web.internal.repair import RepairResource
from callfs.web.links.browse import BrowseResource
from callfs.web.links.chunks import LinkChunkResource
from callfs.web.links.download import DownloadResource
from callfs.web.links.guard import LinkLimits
from callfs.web.links.public import PublicResource
from callfs.web.links.resource import LinkResource
from callfs.web.links.upload import LinkUploadResource
from callfs.web.rest.accounts.groups import GroupResource
from callfs.web.rest.accounts.keys import KeyResource
from callfs.web.rest.accounts.users import UserResource
from callfs.web.rest.changes import ChangeResource
from callfs.web.rest.erase import EraseResource
from callfs.web.rest.files.copies import CopyResource
from callfs.web.rest.files.directories import DirectoryResource
from callfs.web.rest.files.readers import ReaderResource
from callfs.web.rest.files.recent import RecentResource
from callfs.web.rest.files.resource import FileResource
from callfs.web.rest.files.search import SearchResource
from callfs.web.rest.files.shards import ShardResource
from callfs.web.rest.grants import GrantResource
from callfs.web.rest.history import HistoryResource
from callfs.web.rest.locks import LeaseResource
from callfs.web.rest.openapi import OpenAPIResource
from callfs.web.rest.policy import PolicyResource
from callfs.web.rest.recall import RecallResource
from callfs.web.rest.status import StatusResource
from callfs.web.rest.sync import SyncResource
from callfs.web.rest.system import (
    EndpointResource,
    HealthResource,
    MetricsResource,
    ReadinessCheck,
    Render,
)
from callfs.web.rest.usage import UsageResource
from callfs.web.rest.webhooks import WebhookResource
from callfs.web.routing import route_table
from callfs.web.tokens.routes import TokenResource
from callfs.web.tus.local import LocalUploads
from callfs.web.tus.remote import RemoteUploads
from callfs.web.tus.routes import InternalUploadResource, UploadResource
from callfs.web.ui.assets import link_files, page_files
from callfs.web.ui.resource import SessionResource, WebUIResource
from callfs.web.webdav.locks import LockResource
from callfs.web.webdav.resource import WebdavResource


def client_resources(
    config: Config,
    runtime: Runtime,
    adapters: Adapters,
    storage: StorageContext,
    filesystem: Filesystem,
    jobs: Jobs,
    auth: Auth,
    readiness: ReadinessCheck,
    render: Render,
    host_keys: Callable[[], Awaitable[list[str]]] | None,
) -> list[object]:
    """Return the resources of the REST API, its OpenAPI description, the web UI and WebDAV."""
    instance_id, metrics, disk, keys = runtime.instance_id, runtime.metrics, adapters.disk, auth.keys
    url, max_bytes = config.external_url, config.server.max_upload_bytes
    base_path = urlsplit(url).path
    files = FileResource(filesystem, max_bytes, url)
    uploads = LocalUploads(filesystem, max_bytes, secrets.token_bytes, base_path)
    forwarder = PeerRequestForwarder(adapters.peer_clients.peers, config.server.file_op_timeout)
    remote_uploads = RemoteUploads(filesystem, forwarder)
    rates = auth.limits
    link_limits = LinkLimits(
        rates.generate, rates.download, runtime.processes.limiter, time.monotonic, metrics, rates.embedded
    )
    link_uploads = LinkUploadResource(filesystem, limits=link_limits, metrics=metrics, max_upload_bytes=max_bytes)
    inspector = jobs.inspector
    described: list[object] = [
        files,
        UploadResource(uploads, remote_uploads, has_disk=disk is not None),
        InternalUploadResource(uploads, filesystem),
        ShardResource(filesystem),
        DirectoryResource(filesystem, instance_id),
        SearchResource(filesystem, instance_id),
        RecentResource(filesystem, instance_id),
        ReaderResource(filesystem),
        CopyResource(filesystem),
        LinkResource(filesystem, external_url=url, limits=link_limits, metrics=metrics),
        DownloadResource(filesystem, limits=link_limits, metrics=metrics, base_path=base_path),
        # This comes second, because its pattern also matches a URL without a path.
        BrowseResource(filesystem, limits=link_limits, metrics=metrics, base_path=base_path),
        link_uploads,
        LinkChunkResource(
            filesystem, link_uploads, uploads, remote_uploads, max_upload_bytes=max_bytes, has_disk=disk is not None
        ),
        SessionResource(keys.sessions, CLOCK.for_credentials, base_path),
        UserResource(filesystem, lambda user: keys.counts[user]),
        GroupResource(filesystem),
        KeyResource(filesystem, keys.signing),
        TokenResource(filesystem, keys.signing, CLOCK.for_credentials, url),
        ChangeResource(filesystem, auth.credentials.reauthenticate, jobs.epoch_start.is_recorded),
        LeaseResource(filesystem, auth.credentials.reauthenticate),
        *auth.sign_in.resources,
        WebhookResource(filesystem),
        SyncResource(filesystem),
        HistoryResource(filesystem, instance_id),
        EraseResource(jobs.eraser.erase),
        PolicyResource(filesystem),
        RecallResource(partial(recall_batch, filesystem.context, jobs.bucket_reports)),
        GrantResource(filesystem),
        EndpointResource(config, host_keys),
        PublicResource(filesystem, link_limits, base_path),
        UsageResource(filesystem),
        RepairResource(filesystem.context),
        ImportResource(filesystem.imports),
        StatusResource(
            inspector.assess,
            inspector.recent,
            jobs.notifier.send_test,
            partial(acknowledge, storage),
            inspector.nodes,
        ),
        HealthResource(readiness),
        MetricsResource(render),
        InternalBlobResource(
            None if disk is None else disk.blobs,
            instance_id,
            checksums_of=partial(require_checksums, storage) if config.integrity.verify_reads else None,
            is_fenced=partial(is_fenced, storage.metadata, storage.now()),
        ),
    ]
    return [
        *described,
        OpenAPIResource(route_table(described), url),
        # The web UI is not an API and WebDAV has its own specification, so the OpenAPI description omits both.
        WebUIResource(link_files() | (page_files() if config.server.page else {})),
        WebdavResource(filesystem, files, max_bytes, wall_clock, adapters.disk_space, url),
        LockResource(filesystem, wall_clock, url),
    ]


def peer_resources(
    runtime: Runtime, adapters: Adapters, storage: StorageContext, files: Files, jobs: Jobs
) -> list[object]:
    """Return the resources through which other nodes and the commands for operators manage this node."""
    filesystem, membership = files.filesystem, adapters.membership
    raft, tick_seconds = (None, 0.0) if membership is None else (membership.raft, membership.tick_seconds)
    return [
        NodeResource(filesystem, adapters.store, partial(read_cluster, storage), jobs.reconciler.retry_now),
        EncryptionResource(filesystem, files.encryption),
        SelfReportResource(jobs.reports, jobs.notifier),
        BucketReportResource(jobs.bucket_reports),
        EraseOrderResource(jobs.eraser, runtime.instance_id),
        InlineContentResource(adapters.store, runtime.instance_id),
        RedundancyResource(storage, jobs.monitor, jobs.reconciler, jobs.scrubber),
        ClusterResource(raft, tick_seconds, adapters.keyring),
    ]
