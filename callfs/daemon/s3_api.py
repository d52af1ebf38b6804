"""Construction of the S3 API and its listener."""

from typing import Any

import msgspec
from twisted.internet.protocol import Factory

from callfs.auth.authenticator import Authenticator
from callfs.config.schema import Config
from callfs.daemon.process import CLOCK
from callfs.daemon.process_model import ProcessModel
from callfs.daemon.tls.server_tls import HTTP1TLS, ServerTLS
from callfs.fs.filesystem import Filesystem
from callfs.runtime.fair_queue import Queues
from callfs.runtime.threads import JobRunner
from callfs.web.rest.system import ReadinessCheck
from callfs.web.s3.auth.authenticator import S3Authenticator
from callfs.web.s3.front_end import S3FrontEnd
from callfs.web.s3.health import HealthChecks
from callfs.web.s3.request import S3Services, S3Settings
from callfs.web.s3.short_reads import ObjectReader
from callfs.web.server.http.short_path import ShortPath
from callfs.web.server.site import CallFSSite


class S3Api:
    """
    The S3 API of one process. Workers serve all of its operations.

    :ivar listener: the factory for the port at ``s3.listen_addr``.
    """

    def __init__(
        self,
        config: Config,
        reactor: Any,
        filesystem: Filesystem,
        jobs: JobRunner,
        authenticator: Authenticator,
        site: CallFSSite,
        tls: ServerTLS | None,
        readiness: ReadinessCheck,
        queues: Queues,
        short_path: ShortPath | None,
    ) -> None:
        self._services = S3Services(
            filesystem=filesystem, settings=_settings(config), now=CLOCK.likeliest, clock=reactor, jobs=jobs
        )
        checks = HealthChecks(self._services, readiness, config.backend.default_backend)
        signatures = S3Authenticator(self._services, authenticator, queues)
        front_end = S3FrontEnd(self._services, signatures, checks)
        if short_path is not None:
            short_path.readers[front_end] = ObjectReader(self._services, short_path.files, signatures)
        self.listener: Factory = site.add_listener(front_end, None if tls is None else HTTP1TLS(tls))

    def reload(self, config: Config) -> None:
        """Apply the limits of a reloaded configuration."""
        self._services.settings = _settings(config)


def in_main_process(readiness: ReadinessCheck, processes: ProcessModel) -> ReadinessCheck:
    """Return a readiness check that workers can call too."""
    procedure = processes.procedure("readiness", lambda _: readiness().addCallback(msgspec.msgpack.encode))
    return lambda: procedure(b"").addCallback(msgspec.msgpack.decode)


def _settings(config: Config) -> S3Settings:
    return S3Settings(
        region=config.s3.region,
        domains=config.s3.domains,
        default_cors_origins=config.s3.default_cors_origins,
        signature_v2=config.s3.signature_v2,
        managers_may_lock=config.s3.managers_may_lock,
        max_retention_seconds=config.limits.max_retention,
        lifecycle_day_seconds=config.s3.lifecycle_day,
        max_upload_bytes=config.server.max_upload_bytes,
        upload_expiry_seconds=config.server.upload_expiry,
    )
