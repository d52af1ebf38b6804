"""
One order of a certificate from an ACME CA (RFC 8555), with ``http-01`` challenges, and the request for the
time of its renewal (RFC 9773).

Everything in this module blocks. Its imports are slow, so it is imported only when a request is due.
"""

import time
from collections.abc import MutableMapping
from contextlib import closing, suppress
from datetime import datetime, timedelta
from email.utils import parsedate_to_datetime
from typing import Annotated, Any

import msgspec
import requests
from acme import challenges, client, crypto_util, errors, messages
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from josepy.errors import Error as JoseError
from josepy.json_util import field
from josepy.jwa import ES256
from josepy.jwk import JWKEC
from requests.adapters import HTTPAdapter

from callfs import __version__
from callfs.config.schema import ServerConfig
from callfs.jobs.health.acme import OrderFailed, Reason
from callfs.migrations.logins import convert_ca_file
from callfs.runtime.tls_client import client_context
from callfs.runtime.trust_store import bundle_file

_REQUEST_SECONDS = 30
_ORDER_SECONDS = 180
_NONCE_TRIES = 5
_OUTAGE_SECONDS = 3600.0
_MAX_RETRY_AFTER_SECONDS = 7 * 86400.0
_REASONS = {
    "dns": Reason.DNS,
    "unknownHost": Reason.DNS,
    "connection": Reason.CONNECTION,
    "unauthorized": Reason.WRONG_SERVER,
    "incorrectResponse": Reason.WRONG_SERVER,
    "tls": Reason.WRONG_SERVER,
}
"""The reasons for the error codes of a challenge."""


class _Window(msgspec.Struct):
    start: Annotated[datetime, msgspec.Meta(tz=True)]
    end: Annotated[datetime, msgspec.Meta(tz=True)]


class _Suggestion(msgspec.Struct, rename="camel"):
    suggested_window: _Window


class _Replacement(messages.NewOrder):
    """An order that names the certificate which it replaces. The library has no such field."""

    replaces: str = field("replaces")


class _Trust(HTTPAdapter):
    """A transport that trusts the system's CAs and ``server.acme_ca_file``."""

    def __init__(self, server: ServerConfig) -> None:
        file = None if server.acme_ca_file is None else str(server.acme_ca_file)
        self._context = client_context(file, ca_text=None if file is None else convert_ca_file(file))
        super().__init__()

    def init_poolmanager(self, *args: Any, **kwargs: Any) -> None:
        super().init_poolmanager(*args, **kwargs, ssl_context=self._context)

    def cert_verify(self, conn: Any, url: Any, verify: Any, cert: Any) -> None:
        if not isinstance(verify, str):  # a path is from REQUESTS_CA_BUNDLE
            verify = bundle_file() or True
        super().cert_verify(conn, url, verify, cert)


class _Network(client.ClientNetwork):
    """
    A connection to the CA. It keeps the last response, because the library's errors omit the headers.

    :ivar replaces: the identifier of a certificate, which is added to a new order.
    """

    def __init__(self, account_key: bytes) -> None:
        key = JWKEC(key=load_pem_private_key(account_key, None))
        super().__init__(key, alg=ES256, user_agent=f"CallFS/{__version__}", timeout=_REQUEST_SECONDS)
        self.last: requests.Response | None = None
        self.replaces: str | None = None
        self.session.trust_env = False
        self.session.hooks["response"].append(lambda response, **_: setattr(self, "last", response))

    def post(self, url: str, payload: Any, *args: Any, **kwargs: Any) -> requests.Response:
        """Send a request."""
        if self.replaces is not None and isinstance(payload, messages.NewOrder):
            try:
                return self._post(url, _Replacement(**payload, replaces=self.replaces), *args, **kwargs)
            except messages.Error, errors.ClientError:
                # The CA refuses if an interrupted order has replaced the certificate, or if the account is new.
                if self.last is None or self.last.status_code not in (400, 403, 404, 409):
                    raise
        return self._post(url, payload, *args, **kwargs)

    def _post(self, *args: Any, **kwargs: Any) -> requests.Response:
        """Send a request. A CA may reject any nonce, and the library retries only once."""
        for _ in range(_NONCE_TRIES - 1):
            try:
                return super().post(*args, **kwargs)
            except messages.Error as error:
                if error.code != "badNonce":
                    raise
        return super().post(*args, **kwargs)

    def retry_after_seconds(self) -> float:
        """Return the delay in the ``Retry-After`` header of an error response, or 0."""
        if self.last is None or self.last.ok:
            return 0.0
        return _retry_after_seconds(self.last) or 0.0


def _retry_after_seconds(response: requests.Response) -> float | None:
    value = response.headers.get("Retry-After", "")
    with suppress(ValueError, OverflowError):
        seconds = int(value) if value.isdigit() else parsedate_to_datetime(value).timestamp() - time.time()
        return min(seconds, _MAX_RETRY_AFTER_SECONDS)
    return None


def renewal_window(server: ServerConfig, certificate_id: str) -> tuple[tuple[float, float] | None, float | None]:
    """
    Ask the CA when to renew a certificate. The library's own function hides the window, and uses local times.

    :return: the start and the end of the window, unless the CA gives no valid one; and the seconds until the next
        request, if there is a reason for a particular delay.
    """
    try:
        with requests.Session() as session:
            session.trust_env = False
            session.headers["User-Agent"] = f"CallFS/{__version__}"
            session.mount("https://", _Trust(server))
            response = session.get(server.acme_directory_url, timeout=_REQUEST_SECONDS)
            if response.ok:
                url = f"{response.json()['renewalInfo'].rstrip('/')}/{certificate_id}"
                response = session.get(url, timeout=_REQUEST_SECONDS)
        delay_seconds = _retry_after_seconds(response)
        if response.status_code >= 500:
            return None, delay_seconds or _OUTAGE_SECONDS
        if not response.ok:
            return None, delay_seconds
        window = msgspec.json.decode(response.content, type=_Suggestion).suggested_window
    except ValueError, LookupError, TypeError, AttributeError, msgspec.MsgspecError:
        return None, None
    except OSError:
        return None, _OUTAGE_SECONDS
    if window.end <= window.start:
        return None, None
    return (window.start.timestamp(), window.end.timestamp()), delay_seconds


def order(
    server: ServerConfig,
    account_key: bytes,
    key: bytes,
    answers: MutableMapping[str, str],
    replaces: str | None = None,
) -> bytes:
    """
    Order a certificate for ``key``, and return its chain. The keys and the chain are in PEM format.

    :param answers: receives the response to each challenge by token. The caller serves and then removes them.
    :param replaces: the identifier of the certificate that is renewed. CAs exempt such orders from rate limits.
    :raises OrderFailed: the CA is unavailable or did not issue the certificate.
    """
    network = _Network(account_key)
    try:
        with closing(network.session):
            network.session.mount("https://", _Trust(server))
            acme = client.ClientV2(client.ClientV2.get_directory(server.acme_directory_url, network), network)
            _register(acme, server.acme_email)
            if "renewalInfo" in acme.directory.to_partial_json():
                network.replaces = replaces
            pending = acme.new_order(crypto_util.make_csr(key, list(dict.fromkeys(server.acme_domains))))
            for authorization in pending.authorizations:
                if authorization.body.status == messages.STATUS_PENDING:
                    _answer(acme, authorization.body, answers)
            deadline = datetime.now() + timedelta(seconds=_ORDER_SECONDS)
            return str(acme.poll_and_finalize(pending, deadline).fullchain_pem).encode()
    # The library reports an unexpected response with whichever built-in exception its parser meets.
    except (errors.Error, JoseError, OSError, ValueError, LookupError, TypeError, AttributeError) as error:
        raise OrderFailed(*_explain(error, network.last), network.retry_after_seconds()) from error


def _register(acme: client.ClientV2, email: str | None) -> None:
    """Create the account of the key, or find it and update its contact address."""
    wanted = messages.NewRegistration.from_data(email=email, terms_of_service_agreed=True)
    try:
        acme.new_account(wanted)
        return
    except errors.ConflictError as exists:
        known = messages.RegistrationResource(uri=exists.location, body=messages.Registration())
    # Inside the handler, the conflict would become the innermost cause of any error.
    account = acme.query_registration(known)
    if email is not None and account.body.contact != wanted.contact:
        acme.update_registration(account, messages.Registration(contact=wanted.contact))


def _answer(
    acme: client.ClientV2, authorization: messages.Authorization, answers: MutableMapping[str, str]
) -> None:
    for each in authorization.challenges:
        if isinstance(each.chall, challenges.HTTP01):
            response, answers[each.chall.encode("token")] = each.response_and_validation(acme.net.key)
            if each.status == messages.STATUS_PENDING:
                acme.answer_challenge(each, response)
            return
    raise errors.Error(f"the CA offers no http-01 challenge for {authorization.identifier.value}")


def _explain(error: BaseException, last: requests.Response | None) -> tuple[Reason, str]:
    """Return the reason for an error of the library, and its details."""
    if isinstance(error, errors.ValidationError):
        body = error.failed_authzrs[0].body
        problem = next(each.error for each in body.challenges if each.error is not None)
        # Pebble reports this as a connection error.
        code = "dns" if "could not resolve" in (problem.detail or "") else str(problem.code)
        return _REASONS.get(code, Reason.OTHER), f"{body.identifier.value}: {problem.detail}"
    if isinstance(error, errors.TimeoutError):
        return Reason.CA_UNREACHABLE, f"it did not complete the order within {_ORDER_SECONDS} s"
    if isinstance(error, errors.IssuanceError):
        error = error.error
    status = 0 if last is None else last.status_code
    reason = Reason.RATE_LIMIT if status == 429 else Reason.CA_UNREACHABLE if status >= 500 else Reason.OTHER
    if isinstance(error, messages.Error):
        return Reason.RATE_LIMIT if error.code == "rateLimited" else reason, error.detail or str(error)
    if isinstance(error, requests.RequestException):
        while error.__context__ is not None:  # the outer messages are mostly representations of objects
            error = error.__context__
        return Reason.CA_UNREACHABLE, str(error)
    if last is None and isinstance(error, OSError):
        return Reason.OTHER, f"server.acme_ca_file is unusable: {error}"
    if isinstance(error, errors.Error) and not isinstance(error, errors.ClientError):
        return reason, str(error)
    return reason, f"unexpected response with status {status}; check server.acme_directory_url"
