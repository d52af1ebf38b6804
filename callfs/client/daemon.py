"""The client for a node's internal API, which the node commands use. It is not part of the public interface."""

import json
import re
import ssl
from collections.abc import Mapping
from typing import Any

from callfs.client.bodies import Body, body_of
from callfs.client.connections import ConnectionPool, Request, advice_on_certificate
from callfs.client.errors import AuthenticationFailed, CallFSError, ConnectionFailed, parse_error_response
from callfs.runtime.tls_client import NAME_MISMATCHES

_BEARER = re.compile(r"[\x21-\x7e]+")


class DaemonFailure(CallFSError):
    """
    The daemon is unreachable or rejected a request. The message tells the operator what to do.

    :ivar code: the API error code, or an empty string if no daemon responded.
    """

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class DaemonClient:
    """
    A client for the ``/v1/internal/`` routes of one daemon. It never retries a request or follows a redirect.

    :ivar date: the ``Date`` header of the last response, which reflects the daemon's clock.
    :param url: the daemon's base URL.
    :param secret: the internal secret.
    :param timeout_seconds: the socket timeout.
    :param tls: the trusted certificates, or ``None`` for the system's.
    :param token_for: the ID of a node, if ``secret`` is a token that only this node accepts.
    :param how_to_trust: the advice for a certificate from an unknown issuer.
    :raises DaemonFailure: the secret cannot be sent in a header.
    """

    def __init__(
        self,
        url: str,
        secret: str,
        timeout_seconds: float,
        tls: ssl.SSLContext | None,
        token_for: str | None = None,
        how_to_trust: str = "Check that the URL is correct",
    ) -> None:
        if _BEARER.fullmatch(secret) is None:
            raise DaemonFailure("the internal secret must consist of visible ASCII characters without spaces")
        self.url = url
        self._token_for = token_for
        self._how_to_trust = how_to_trust
        self.date: str | None = None
        headers = {"Authorization": f"Bearer {secret}", "Connection": "close"}
        self._pool = ConnectionPool(url, headers, timeout_seconds, tls, mutation_timeout_seconds=timeout_seconds)

    def get(self, path: str) -> Any:
        """
        Return the JSON response to a GET request.

        :raises DaemonFailure: the daemon did not respond, or it rejected the request.
        """
        return self._send(Request(method="GET", target=path))

    def post(self, path: str, body: Mapping[str, Any]) -> Any:
        """
        Post JSON and return the JSON response.

        :raises DaemonFailure: the daemon did not respond, or it rejected the request.
        """
        headers = {"Content-Type": "application/json"}
        return self._send(
            Request(method="POST", target=path, headers=headers, body=body_of(json.dumps(body).encode()))
        )

    def post_stream(self, path: str, body: Body) -> Any:
        """Like :meth:`post`, with binary content."""
        return self._send(Request(method="POST", target=path, body=body))

    def _send(self, request: Request) -> Any:
        try:
            response = self._pool.send(request)
            body = response.read()
        except ConnectionFailed as error:
            cause = error.__cause__ or error
            raise DaemonFailure(
                f"cannot reach the daemon at {self.url}: {cause}. {self._advice(error)}."
            ) from error
        finally:
            self._pool.close()
        if response.status >= 300:
            raise self._rejection(response.status, response.reason, body)
        self.date = response.headers.get("Date")
        try:
            return json.loads(body)
        except ValueError:
            raise DaemonFailure(f"the server at {self.url} is not a CallFS daemon") from None

    def _advice(self, error: ConnectionFailed) -> str:
        cause = error.__cause__
        if isinstance(cause, ssl.SSLCertVerificationError) and cause.verify_code in NAME_MISMATCHES:
            return "Get a certificate for this host, or change the node's URL to a name that it lists"
        advice = advice_on_certificate(error, self._how_to_trust)
        return advice or "Check that it is running and that the URL is correct"

    def _rejection(self, status: int, reason: str, body: bytes) -> DaemonFailure:
        error = parse_error_response(status, reason, {}, body)
        if not error.code:
            return DaemonFailure(f"{self.url} responded with {status} {reason}; check that it is a CallFS daemon")
        # A refusal that names the setting has its own advice.
        if isinstance(error, AuthenticationFailed) and "auth.internal_proxy_secret" not in str(error):
            other_cause = "" if self._token_for is None else f"is not {self._token_for}, or "
            return DaemonFailure(
                f"the daemon at {self.url} {other_cause}uses a different internal secret; "
                "auth.internal_proxy_secret must be the same on all nodes",
                error.code,
            )
        return DaemonFailure(str(error), error.code)
