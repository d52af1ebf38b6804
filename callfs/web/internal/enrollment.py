"""The routes from which a new node fetches the cluster's CA and, with a join token, the cluster's secrets."""

from collections.abc import Callable, Container
from datetime import UTC, datetime
from pathlib import Path

from klein import Klein
from twisted.logger import Logger

from callfs.auth.printed_guard import PrintedGuard
from callfs.cluster.join_token import JoinToken
from callfs.config.files import read_text
from callfs.config.schema import Config
from callfs.config.shared import shared_settings
from callfs.config.sources import UnreadableFile
from callfs.errors import Conflict, NotFound, PermissionDenied
from callfs.web.bodies import JsonBody, read_json
from callfs.web.messages import Request, Response
from callfs.web.responses import NO_STORE, json_response
from callfs.web.routing import Access, route

_ADVICE = "run 'callfs cluster token' on a member to get a new one"


class _EnrollBody(JsonBody, frozen=True):
    max_bytes = 1024

    token: str


class EnrollmentResource:
    """
    The enrollment of new nodes. It is enabled by ``raft.tls_ca_key_file``, which requires HTTPS.

    :ivar config: the node's configuration. A reload replaces it.
    :ivar given_keys: the settings that had a source at startup.
    :param now: returns the current timestamp.
    :param printed: refuses the tokens that anyone could have signed.
    """

    router = Klein()
    _log = Logger()

    def __init__(self, config: Config, now: Callable[[], int], printed: PrintedGuard) -> None:
        self._printed = printed
        self.config = config
        self.given_keys: Container[str] = ()
        self._now = now

    @route(router, "/v1/internal/raft/ca", access=Access.PUBLIC)
    async def ca(self, request: Request) -> Response:
        """Return the cluster's CA certificate, which the client compares with the fingerprint in its token."""
        certificate_file, _ = self._ca_files()
        return json_response(request, {"certificate": _read(certificate_file)}, headers=NO_STORE)

    @route(router, "/v1/internal/raft/enroll", methods=("POST",), access=Access.PUBLIC)
    async def enroll(self, request: Request) -> Response:
        """Return the CA's key and the shared settings to the holder of a valid join token."""
        _, key_file = self._ca_files()
        if not request.secure:
            raise PermissionDenied("joining needs HTTPS; use the URL that 'callfs cluster token' prints")
        token = JoinToken.parse((await read_json(request, _EnrollBody)).token)
        secrets = [secret.reveal() for secret in self.config.auth.internal_proxy_secret]
        if token is None or not token.is_signed_by(secrets):
            raise PermissionDenied(f"the join token is not valid for this cluster; {_ADVICE}")
        for secret in secrets:
            if token.is_signed_by([secret]):
                await self._printed.check_internal(secret, request.client_address, request.headers)
        if token.expires_at * 1_000_000 <= self._now():
            expiry = datetime.fromtimestamp(token.expires_at, UTC)
            raise PermissionDenied(f"the join token expired at {expiry:%Y-%m-%d %H:%M:%S} UTC; {_ADVICE}")
        grant = {"ca_key": _read(key_file), "settings": shared_settings(self.config, self.given_keys)}
        self._log.info(
            "sent the cluster's secrets to {client}, which has a valid join token",
            event="join_token_used",
            client=request.client_address,
        )
        return json_response(request, grant, headers=NO_STORE)

    def _ca_files(self) -> tuple[Path, Path]:
        raft = self.config.raft
        if not self.config.raft_metadata or raft.tls_ca_file is None or raft.tls_ca_key_file is None:
            raise NotFound("this node does not accept join tokens: it was not set up by 'callfs cluster init'")
        return raft.tls_ca_file, raft.tls_ca_key_file


def _read(path: Path) -> str:
    try:
        return read_text(path)
    except UnreadableFile as error:
        raise Conflict(f"this node cannot read the files of its CA ({error}); use another member") from error
