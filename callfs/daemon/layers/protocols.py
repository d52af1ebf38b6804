"""The last step of building a node: the front ends of its protocols, and their listeners."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from urllib.parse import urlsplit

from twisted.internet.protocol import Factory

from callfs.auth.authenticator import Authenticator
from callfs.config.schema import Config
from callfs.daemon.layers.adapters import Adapters
from callfs.daemon.layers.auth import Auth
from callfs.daemon.layers.files import Files
from callfs.daemon.layers.resources import client_resources, peer_resources
from callfs.daemon.layers.runtime import Runtime
from callfs.daemon.listen import alternative_service
from callfs.daemon.node_jobs import Jobs
from callfs.daemon.process import CLOCK, random_source, wall_clock
from callfs.daemon.tls.acme_challenges import ChallengeFrontEnd
from callfs.daemon.tls.certificates import Certificates
from callfs.daemon.tls.server_tls import ServerTLS
from callfs.fs.cached_reads import CachedReads
from callfs.fs.filesystem import Filesystem
from callfs.metadata.sqlite.store import SqliteStore
from callfs.runtime.threads import ThreadRunner
from callfs.storage.context import StorageContext
from callfs.web.cors import CorsPolicy
from callfs.web.front_end import RestFrontEnd
from callfs.web.internal.enrollment import EnrollmentResource
from callfs.web.login.front_end import PasswordFrontEnd
from callfs.web.remedy import Remedy
from callfs.web.rest.files.short_reads import FileReader
from callfs.web.rest.files.short_token_reads import TokenReader
from callfs.web.rest.system import (
    PublicMetricsResource,
    ReadinessCheck,
)
from callfs.web.server.http.context import SiteSettings
from callfs.web.server.http.forwarded import TrustedProxies
from callfs.web.server.http.front_end import FrontEnd, FrontEnds
from callfs.web.server.http.short_path import ShortPath
from callfs.web.server.site import CallFSSite
from callfs.web.tokens.front_end import TokenFrontEnd
from callfs.web.tus.front_end import TusFrontEnd
from callfs.web.webdav.front_end import WebdavFrontEnd
from callfs.web.websocket.front_end import WebSocketFrontEnd
from callfs.web.websocket.limits import ConnectionLimits
from callfs.web.websocket.transfers import WebSocketTransfers
lazy from callfs.daemon.s3_api import S3Api, in_main_process
lazy from callfs.daemon.sftp import add_sftp_listener, build_host_keys
lazy from callfs.sftp.host_keys import HostKeys

type _S3Api = S3Api
"""A dataclass evaluates the types of its fields, which would trigger the lazy import."""


@dataclass(frozen=True, kw_only=True)
class Protocols:
    """
    The components that serve clients and other nodes.

    :param site: the site at ``server.listen_addr``. It also holds the connections of the listeners below.
    :param s3_api: ``None`` unless ``s3.listen_addr`` is set.
    :param peer_listener: ``None`` unless ``instance_discovery.listen_addr`` is set.
    :param sftp_listener: ``None`` unless ``sftp.listen_addr`` is set.
    :param challenge_listener: ``None`` unless ``server.acme_domains`` is set.
    """

    enrollment: EnrollmentResource
    transfers: WebSocketTransfers
    site: CallFSSite
    metrics_site: CallFSSite
    s3_api: _S3Api | None
    peer_listener: Factory | None
    sftp_listener: Factory | None
    challenge_listener: Factory | None


def build_protocols(
    config: Config,
    runtime: Runtime,
    adapters: Adapters,
    storage: StorageContext,
    files: Files,
    jobs: Jobs,
    auth: Auth,
    readiness: ReadinessCheck,
) -> Protocols:
    """Build the sites with their routes and front ends, and the listeners that the configuration enables."""
    processes, certificates, filesystem = runtime.processes, adapters.certificates, files.filesystem
    host_keys = _build_host_keys(config, filesystem)
    public_keys = None if host_keys is None else host_keys.public_keys
    render = processes.metrics_renderer(runtime.metrics)
    enrollment = EnrollmentResource(config, CLOCK.for_credentials, auth.keys.printed)
    resources = [
        *client_resources(
            config, runtime, adapters, storage, filesystem, jobs, auth, readiness, render, public_keys
        ),
        *peer_resources(runtime, adapters, storage, files, jobs),
        enrollment,
    ]
    transfers = _build_websocket_transfers(config, runtime, certificates, filesystem, lambda: site.settings)
    remedy = Remedy(filesystem, auth.keys.signing, serves_s3=config.s3.listen_addr is not None)
    new_site = partial(_build_site, config, runtime, certificates, auth, remedy)
    tokens, *others = _front_ends(config, auth.authenticator, transfers)
    rest = RestFrontEnd()
    short_path = _build_short_path(runtime, adapters, filesystem, auth, rest, tokens)
    site: CallFSSite = new_site(
        [processes.wrap_resource(each) for each in resources],
        [tokens, *others, rest],
        certificates.server,
        short_path,
    )

    s3_api = peer_listener = sftp_listener = challenge_listener = None
    if config.s3.listen_addr:
        check = in_main_process(readiness, processes)
        s3_api = S3Api(
            config,
            runtime.reactor,
            filesystem,
            storage.jobs,
            auth.authenticator,
            site,
            certificates.server,
            check,
            runtime.queues,
            short_path,
        )
    if certificates.for_peers is not None:
        peer_listener = site.add_listener(None, certificates.for_peers)
    if host_keys is not None:
        sftp_listener = add_sftp_listener(
            config, filesystem, auth.authenticator, host_keys, site, adapters.disk_space
        )
    if certificates.renewal is not None:
        answer = processes.procedure("acme_challenge", certificates.renewal.answer)
        challenge_listener = site.add_listener(ChallengeFrontEnd(answer, config.external_url), None)
    return Protocols(
        enrollment=enrollment,
        transfers=transfers,
        site=site,
        metrics_site=new_site([PublicMetricsResource(render)], [RestFrontEnd()], None, None),
        s3_api=s3_api,
        peer_listener=peer_listener,
        sftp_listener=sftp_listener,
        challenge_listener=challenge_listener,
    )


def _build_host_keys(config: Config, filesystem: Filesystem) -> HostKeys | None:
    if not config.sftp.listen_addr:
        return None
    return build_host_keys(config, filesystem)


def _build_websocket_transfers(
    config: Config,
    runtime: Runtime,
    certificates: Certificates,
    filesystem: Filesystem,
    settings: Callable[[], SiteSettings],
) -> WebSocketTransfers:
    server = config.server
    return WebSocketTransfers(
        filesystem,
        max_upload_bytes=server.max_websocket_upload_bytes,
        limits=ConnectionLimits(
            read_timeout_seconds=server.read_timeout, write_timeout_seconds=server.write_timeout
        ),
        clock=runtime.reactor,
        threads=ThreadRunner(runtime.reactor, runtime.pools.queries),
        metrics=runtime.metrics,
        memory=runtime.memory,
        # WebSockets can stay open indefinitely, so half of the connections are reserved for ordinary requests.
        max_transfers=lambda: runtime.processes.share_of_limit((settings().max_connections + 1) // 2),
        transport_security=certificates.transport_security(config),
        cross_origin=CorsPolicy(server.cors_origins),
    )


def _front_ends(config: Config, authenticator: Authenticator, transfers: WebSocketTransfers) -> list[FrontEnd]:
    """Return the front ends that take precedence over that of the REST API, starting with that for tokens."""
    without_tokens = (
        WebSocketFrontEnd(transfers.upgrade),
        WebdavFrontEnd(authenticator, config.server.basic_over_http),
    )
    front_ends: list[FrontEnd] = [
        *without_tokens,
        TusFrontEnd(config.server.max_upload_bytes),
        PasswordFrontEnd(config.server.basic_over_http),
    ]
    tokens = TokenFrontEnd(
        authenticator,
        FrontEnds(front_ends, RestFrontEnd()),
        without_tokens,
        CLOCK.for_credentials,
        urlsplit(config.external_url).path,
    )
    return [tokens, *front_ends]


def _build_short_path(
    runtime: Runtime, adapters: Adapters, filesystem: Filesystem, auth: Auth, rest: FrontEnd, tokens: FrontEnd
) -> ShortPath | None:
    """Return the short path for reads, unless they have to wait for a database server or for other nodes."""
    store, disk = adapters.raw_store, adapters.disk
    if not isinstance(store, SqliteStore):
        return None
    files = CachedReads(filesystem.context, store, None if disk is None else disk.raw_backend.read_cached)
    short_path = ShortPath(files, runtime.metrics)
    short_path.readers[rest] = reader = FileReader(filesystem, files, auth.credentials)
    short_path.readers[tokens] = TokenReader(auth.authenticator, reader, CLOCK.for_credentials)
    return short_path


def _build_site(
    config: Config,
    runtime: Runtime,
    certificates: Certificates,
    auth: Auth,
    remedy: Remedy,
    resources: list[object],
    front_ends: list[FrontEnd],
    tls: ServerTLS | None,
    short_path: ShortPath | None,
) -> CallFSSite:
    return CallFSSite(
        resources,
        settings=site_settings(config, certificates),
        authenticate=auth.credentials.authenticate,
        metrics=runtime.metrics,
        reactor=runtime.reactor,
        now=wall_clock,
        pool=runtime.pools.sendfile,
        token_bytes=random_source(),
        front_ends=front_ends,
        tls=tls,
        memory=runtime.memory,
        short_path=short_path,
        complete_error=remedy.complete,
    )


def site_settings(config: Config, certificates: Certificates) -> SiteSettings:
    """Return the timeouts and limits of a site."""
    server = config.server
    return SiteSettings(
        read_timeout_seconds=server.read_timeout,
        write_timeout_seconds=server.write_timeout,
        max_connections=config.limits.max_connections,
        cross_origin=CorsPolicy(server.cors_origins),
        transport_security=certificates.transport_security(config),
        alternative_service=alternative_service(config),
        slow_request_seconds=config.log.slow_request,
        trusted_proxies=TrustedProxies(str(network) for network in server.trusted_proxies),
    )
