"""Translates the errors of requests that got no response into messages for operators."""

from OpenSSL import SSL
from service_identity import CertificateError, VerificationError
from twisted.internet.defer import CancelledError
from twisted.internet.error import (
    ConnectBindError,
    ConnectError,
    ConnectingCancelledError,
    ConnectionDone,
    ConnectionLost,
    ConnectionRefusedError,
    DNSLookupError,
    TimeoutError,
)
from twisted.python.failure import Failure


class RequestFailed(Exception):
    """
    A request got no response.

    :ivar reason: the metric label: ``connection``, ``timeout``, ``tls`` or ``cut``.
    :ivar text: the explanation for the operator.
    """

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(text)
        self.reason = reason
        self.text = text


class ClientClosed(RequestFailed):
    """The client was closed before the response arrived."""

    def __init__(self) -> None:
        super().__init__("cut", "the connections were closed locally")


_UNVERIFIED = "certificate verify failed"


def explain(error: BaseException) -> RequestFailed:
    """Translate an error from Twisted's agent by finding the underlying cause that it wraps."""
    causes = _causes(error)
    for cause in causes:
        if isinstance(cause, VerificationError):
            return RequestFailed("tls", "its TLS certificate does not match the host name in its endpoint")
        if isinstance(cause, CertificateError):
            return RequestFailed("tls", "its TLS certificate has no valid subjectAltName")
        if isinstance(cause, SSL.Error):
            return RequestFailed("tls", _tls_text(cause))
    cause = causes[-1]
    if isinstance(cause, ConnectionRefusedError):
        return RequestFailed("connection", "the connection was refused")
    if isinstance(cause, TimeoutError):
        return RequestFailed("timeout", "the connection attempt timed out")
    if isinstance(cause, DNSLookupError):
        return RequestFailed("connection", "its name can't be resolved")
    if isinstance(cause, ConnectionDone | ConnectionLost):
        return RequestFailed("cut", "the connection ended")
    if isinstance(cause, ConnectError | ConnectBindError):
        return RequestFailed("connection", str(cause.osError or "no connection"))
    return RequestFailed("connection", f"{type(cause).__name__}: {str(cause)[:200]}")


def was_cancelled(error: BaseException) -> bool:
    """Return whether the error resulted from the caller cancelling the request."""
    return any(isinstance(cause, CancelledError | ConnectingCancelledError) for cause in _causes(error))


def _causes(error: BaseException) -> list[BaseException]:
    found = [error]
    for reason in getattr(error, "reasons", None) or ():
        if isinstance(reason, Failure) and reason.value is not None:
            found += _causes(reason.value)
    return found


def _tls_text(error: SSL.Error) -> str:
    details = error.args[0] if error.args and isinstance(error.args[0], list) else []
    text = "; ".join(str(entry[-1]) for entry in details if entry)
    if _UNVERIFIED in text:
        return "its TLS certificate isn't signed by a trusted CA"
    return f"TLS failed ({text[:200]})" if text else "TLS failed"
