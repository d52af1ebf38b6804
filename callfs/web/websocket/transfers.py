"""The manager of file transfers started by a WebSocket upgrade of ``GET /v1/files/ws/{path}``."""

from collections.abc import Callable
from dataclasses import dataclass
from importlib import import_module
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import LoopingCall
from twisted.logger import Logger

from callfs.errors import ServerBusy, ServiceUnavailable
from callfs.fs.filesystem import Filesystem
from callfs.model import Principal
from callfs.runtime.threads import JobRunner
from callfs.runtime.transfer_memory import TransferMemory
from callfs.telemetry.metrics import Metrics
from callfs.web import write_options
from callfs.web.cors import CorsPolicy
from callfs.web.messages import Policy, Request, Sender
from callfs.web.semantics.conditional import entity_tags
from callfs.web.server.http.front_end import Upgraded
from callfs.web.server.http.headers import static_fields
from callfs.web.websocket.download import DownloadSource, DownloadTransfer
from callfs.web.websocket.handshake import Handshake, Mode, parse_handshake
from callfs.web.websocket.limits import ConnectionLimits
from callfs.web.websocket.upload import UploadTarget, UploadTransfer
lazy from callfs.web.websocket.connection import TransferConnection, autobahn_factory

_log = Logger()

STOP_CHECK_SECONDS = 1.0
"""During shutdown, a transfer that makes no progress for this long is considered idle."""


type _Connection = TransferConnection
"""A dataclass evaluates the types of its fields, which would trigger the lazy import."""


@dataclass(eq=False)
class _ActiveTransfer:
    """An active transfer, with its progress at the last check."""

    transfer: UploadTransfer | DownloadTransfer
    connection: _Connection
    request_id: str
    principal: Principal
    last_progress: object = None


_SAME_ORIGIN_ONLY = CorsPolicy()
_KEY_USE_SECONDS = 60.0


class WebSocketTransfers:
    """
    The handler that accepts WebSocket handshakes and tracks the resulting transfers.

    :param filesystem: the file system to read from and write to.
    :param max_upload_bytes: the maximum upload size. A larger upload is closed with code 1009.
    :param limits: the connection timeouts.
    :param clock: the clock used for timeouts.
    :param threads: imports Autobahn for the first handshake.
    :param max_transfers: returns the maximum number of concurrent transfers. It is called for each handshake.
    :param transport_security: the ``Strict-Transport-Security`` value sent over TLS, or empty to omit it.
    :param cross_origin: the CORS policy, which lists the other origins that may connect.
    """

    def __init__(
        self,
        filesystem: Filesystem,
        *,
        max_upload_bytes: int,
        limits: ConnectionLimits,
        clock: IReactorTime,
        threads: JobRunner,
        metrics: Metrics,
        max_transfers: Callable[[], int],
        transport_security: str = "",
        cross_origin: CorsPolicy = _SAME_ORIGIN_ONLY,
        memory: TransferMemory,
    ) -> None:
        self._memory = memory
        self._max_transfers = max_transfers
        self.transport_security = transport_security
        self._cross_origin = cross_origin
        self._filesystem = filesystem
        self._max_upload_bytes = max_upload_bytes
        self._limits = limits
        self._clock = clock
        self._metrics = metrics
        self._threads = threads
        self._factory: Any = None
        self._open: set[_ActiveTransfer] = set()
        self._stopped: Deferred[None] | None = None
        self._check: IDelayedCall | None = None

    async def upgrade(self, request: Request, sender: Sender) -> Upgraded:
        """
        Accept or reject a handshake.

        :param request: the authenticated request.
        :raises callfs.errors.BadRequest: the handshake is malformed, or a parameter is invalid.
        :raises callfs.errors.PermissionDenied: the request comes from an origin that is not allowed.
        :raises callfs.errors.ServiceUnavailable: the server is stopping or has reached its transfer limit.
        """
        handshake = parse_handshake(
            request.headers, request.parameters, request.host, request.directory_expected, self._cross_origin
        )
        if self._factory is None:
            # Few nodes ever get a WebSocket. Autobahn takes 5 MiB, and its import would stall the reactor.
            await self._threads.run(import_module, "callfs.web.websocket.connection")
        self._factory = self._factory or autobahn_factory(self._clock)
        transfer = await self._build_transfer(request, sender, handshake)
        if self._stopped is not None:
            raise ServiceUnavailable("the server is stopping")
        if len(self._open) >= self._max_transfers():
            raise ServerBusy("there are too many WebSockets; try again soon")
        connection = TransferConnection(
            handshake, self._headers(request), transfer, self._limits, self._clock, self._memory
        )
        connection.factory = self._factory
        connection.opened.addCallback(
            lambda _: self._transfer_started(
                _ActiveTransfer(transfer, connection, request.request_id, request.principal)
            )
        )
        return Upgraded(protocol=connection, traffic=connection.traffic)

    async def _build_transfer(
        self, request: Request, sender: Sender, handshake: Handshake
    ) -> UploadTransfer | DownloadTransfer:
        session, path, request_id = self._filesystem.session(request.principal), request.path, request.request_id
        if handshake.mode is Mode.DOWNLOAD:
            header = request.header("if-match")
            if_match = None if header is None else entity_tags(header) or (header,)
            source = DownloadSource(
                sender=sender,
                path=path,
                offset=handshake.offset,
                if_match=if_match,
                request_id=request_id,
                audit=request.audit,
            )
            return DownloadTransfer(session, source, self._memory, self._filesystem.download_cost)
        target = UploadTarget(
            sender=sender,
            path=path,
            spec=await write_options.WEBSOCKET.read(request, session, path),
            size=handshake.size,
            max_size=self._max_upload_bytes,
            request_id=request_id,
            audit=request.audit,
        )
        return UploadTransfer(session, target, self._memory)

    def _headers(self, request: Request) -> dict[str, str]:
        """Return the headers that every response carries, including the 101."""
        fields = static_fields(Policy.OWN, self.transport_security if request.secure else "")
        return {**dict(fields), "X-Request-ID": request.request_id}

    # Active transfers.

    def _transfer_started(self, transfer: _ActiveTransfer) -> None:
        self._open.add(transfer)
        self._metrics.websocket_opened()
        key_use = LoopingCall(self._filesystem.accounts.last_use.note, transfer.principal)
        key_use.clock = self._clock
        key_use.start(_KEY_USE_SECONDS, now=False)
        ended = transfer.connection.ended
        ended.addCallback(lambda _: key_use.stop())
        ended.addCallback(lambda _: transfer.transfer.done)
        ended.addCallback(lambda _: self._transfer_ended(transfer))

    def _transfer_ended(self, transfer: _ActiveTransfer) -> None:
        self._open.remove(transfer)
        self._metrics.websocket_closed()
        _log.debug(
            "WebSocket {request_id} ended with {close_code}",
            request_id=transfer.request_id,
            close_code=transfer.connection.localCloseCode,
        )
        if not self._open:
            self._all_ended()

    def stop(self) -> Deferred[None]:
        """
        Stop accepting transfers and close stalled ones with code 1001. The others continue.

        :return: a Deferred that fires when no transfers remain. The caller can :meth:`abort` any that take too
            long.
        """
        if not self._open:
            self._stopped = succeed(None)
            return self._stopped
        self._stopped = Deferred()
        self._close_stalled()
        return self._stopped

    def abort(self) -> None:
        """Close all connections immediately. Uploads that are already complete are still stored."""
        for transfer in tuple(self._open):
            transfer.connection.abort()

    def _close_stalled(self) -> None:
        for transfer in tuple(self._open):
            progress = transfer.connection.progress()
            if progress == transfer.last_progress and transfer.connection.is_waiting_for_client:
                transfer.transfer.stop_idle()
            transfer.last_progress = progress
        self._check = self._clock.callLater(STOP_CHECK_SECONDS, self._close_stalled)

    def _all_ended(self) -> None:
        if self._check is not None:
            self._check.cancel()
            self._check = None
        if self._stopped is not None and not self._stopped.called:
            self._stopped.callback(None)
