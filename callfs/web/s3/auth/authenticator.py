"""Verification of the signature of an S3 request or POST form."""

import hashlib
import hmac
from collections.abc import Iterable, Mapping
from functools import partial

from callfs.auth.authenticator import ANONYMOUS, Authenticator
from callfs.errors import AuthenticationFailed
from callfs.model import Principal
from callfs.runtime.fair_queue import MAX_WAITING, FairQueue, Queues
from callfs.runtime.requesters import current_client
from callfs.web.messages import Sender
from callfs.web.query import query_parameters
from callfs.web.s3.auth import signature_v2, signature_v4
from callfs.web.s3.auth.claims import Claim, move_to_headers
from callfs.web.s3.auth.payloads import HashedPayload, missing_payload_header, payload_of
from callfs.web.s3.auth.signature_v4 import ALGORITHM, PAYLOAD_HEADER
from callfs.web.s3.errors import S3Error
from callfs.web.s3.keys import Address
from callfs.web.s3.request import Caller, S3Services
from callfs.web.server.http.front_end import Incoming
from callfs.web.server.http.request_head import RequestHead

_SESSION_TOKEN = "x-amz-security-token"  # noqa: S105 - the name of a header
_EMPTY_CRC32 = "AAAAAA=="
_MAX_UNVERIFIED_BODIES = 32
"""Limits the memory that clients without credentials can fill."""
_FEW_UNVERIFIED_BODIES = 4
"""The last quarter of that is kept for addresses that send fewer."""


class S3Authenticator:
    """
    The verifier of signatures. A failure counts towards the same limit as an invalid API key.

    :param authenticator: finds the secrets of an access key ID.
    """

    def __init__(self, services: S3Services, authenticator: Authenticator, queues: Queues) -> None:
        self._services = services
        self._authenticator = authenticator
        self._unverified_bodies = FairQueue(
            queues,
            "unverified_bodies",
            f"memory for bodies without {PAYLOAD_HEADER}",
            _MAX_UNVERIFIED_BODIES,
            lambda _, count: _MAX_UNVERIFIED_BODIES * (4 if count < _FEW_UNVERIFIED_BODIES else 3) // 4,
            MAX_WAITING,  # the sender is a visitor only until its signature has been verified
        )

    async def __call__(self, incoming: Incoming, address: Address) -> Caller:
        """Return the sender of a request, which is anonymous if there is no signature."""
        head = incoming.head
        query = query_parameters(head.query) if head.query else {}
        claim, headers = self._parse(head, address, query)
        _check_no_session(headers)
        if claim is None:
            payload = payload_of(incoming.body, headers, None, "")
            return Caller(ANONYMOUS, payload, headers, query, partial(self._authenticate_form, incoming))
        if _signs_undeclared_hash(head):
            return Caller(*await self._verify_with_body(incoming, claim, headers), headers, query)
        principal, secret = await self._verify(incoming, claim)
        return Caller(principal, payload_of(incoming.body, headers, claim, secret), headers, query)

    def cached_caller(self, incoming: Incoming, address: Address) -> Caller | None:
        """Return the signer of a request without a body, unless that needs a wait. No failure is counted."""
        head = incoming.head
        query = query_parameters(head.query) if head.query else {}
        claim, headers = self._parse(head, address, query)
        if claim is None or _signs_undeclared_hash(head):
            return None
        principal, secrets = self._authenticator.cached_signer(claim.access_key) or (ANONYMOUS, ())
        if (secret := self._admitted_secret(incoming, claim, secrets)) is None:
            return None
        self._authenticator.note_use(principal)
        return Caller(principal, payload_of(incoming.body, headers, claim, secret), headers, query)

    async def _verify_with_body(
        self, incoming: Incoming, without_body: Claim, headers: Mapping[str, str]
    ) -> tuple[Principal, HashedPayload]:
        """Verify a signature that covers the body's hash although no header declares it, as in curl 7."""
        head, signed_at = incoming.head, self._services.now()
        await self._find_signer(incoming, without_body)
        has_body = incoming.body.declared_length != 0
        with await self._unverified_bodies.acquire(current_client(ANONYMOUS), int(has_body), may_wait=has_body):
            payload = await HashedPayload.read(incoming.body, headers)
        digest = await self._services.jobs.run(hashlib.sha256, payload.data)
        claim = signature_v4.header_claim(head, head.headers["authorization"], signed_at, digest.hexdigest())
        principal, _ = await self._verify(incoming, claim, without_body if payload.data else None)
        return principal, payload

    def _parse(
        self, head: RequestHead, address: Address, query: dict[str, str]
    ) -> tuple[Claim | None, Mapping[str, str]]:
        """Return a request's signature and its effective headers, and remove both from the query."""
        authorization, now = head.headers.get("authorization"), self._services.now()
        claim, headers = None, head.headers
        if query:
            is_v4_url = not query.keys().isdisjoint(signature_v4.URL_PARAMETERS[:3])
            is_v2_url = not query.keys().isdisjoint(signature_v2.URL_PARAMETERS[:2])
            if is_v4_url + is_v2_url + bool(authorization) > 1:
                raise _two_mechanisms()
            if is_v2_url:
                self._check_v2_enabled()
                return signature_v2.url_claim(head, address, query, now)
            if is_v4_url:
                claim = signature_v4.url_claim(head, query, now)
                # The JavaScript SDK presigns the checksum of an empty body if it does not know the body.
                if query.get("x-amz-checksum-crc32") == _EMPTY_CRC32 and query.pop(
                    "x-amz-sdk-checksum-algorithm", ""
                ):
                    del query["x-amz-checksum-crc32"]
            headers = move_to_headers(headers, query)
        if not authorization:
            return claim, headers
        scheme, _, credentials = authorization.partition(" ")
        if scheme == signature_v4.ALGORITHM:
            return signature_v4.header_claim(head, authorization, now), headers
        if scheme == signature_v2.SCHEME:
            self._check_v2_enabled()
            return signature_v2.header_claim(head, address, headers, query, credentials, now), headers
        if scheme.startswith("AWS4-"):
            raise _unsupported_mechanism()
        raise S3Error("InvalidArgument", f"Unsupported Authorization Type; sign with {signature_v4.ALGORITHM}")

    async def _authenticate_form(self, incoming: Incoming, fields: Mapping[str, str]) -> Principal:
        is_v4 = not fields.keys().isdisjoint(signature_v4.FORM_FIELDS)
        is_v2 = not fields.keys().isdisjoint(signature_v2.FORM_FIELDS)
        if is_v4 and is_v2:
            raise _two_mechanisms()
        if not (is_v4 or is_v2):
            raise S3Error("AccessDenied", "the form needs a policy and a signature")
        if is_v2:
            self._check_v2_enabled()
        _check_no_session(fields)
        for name in ("policy", *(signature_v4.FORM_FIELDS if is_v4 else signature_v2.FORM_FIELDS)):
            if not fields.get(name):
                raise S3Error(
                    "InvalidArgument", f"the form needs the field {name} before the file", ArgumentName=name
                )
        claim = signature_v4.form_claim(fields) if is_v4 else signature_v2.form_claim(fields)
        principal, _ = await self._verify(incoming, claim)
        incoming.attribute_to(principal, is_presigned=True)
        return principal

    async def _find_signer(self, incoming: Incoming, claim: Claim) -> tuple[Principal, Iterable[str]]:
        signer = await self._authenticator.find_signer(claim.access_key, incoming.client_address)
        if signer is None:
            self._authenticator.count_failure(incoming.client_address)
            raise _unknown_key()
        return signer

    async def _verify(
        self, incoming: Incoming, claim: Claim, without_body: Claim | None = None
    ) -> tuple[Principal, str]:
        """
        Return the signer and the secret that they used.

        :param without_body: the claim of a client that left its body out of the signature, and gets advice.
        """
        principal, secrets = await self._find_signer(incoming, claim)
        if (secret := self._admitted_secret(incoming, claim, secrets)) is not None:
            again = partial(self._verify_again, claim.access_key, secret, incoming.client_address)
            incoming.body.sender = Sender(principal, again)
            self._authenticator.note_use(principal)
            return principal, secret
        # The advice confirms a secret, so nothing may be awaited between this check and counting the failure.
        if without_body is not None and self._admitted_secret(incoming, without_body, secrets) is not None:
            raise missing_payload_header("a body that the signature does not cover, as with curl --upload-file")
        self._authenticator.count_failure(incoming.client_address)
        # Unlike Amazon's, this error omits the canonical request, which could reveal a cookie to a web page.
        raise S3Error(
            "SignatureDoesNotMatch",
            "the signature does not match; check the secret key and the signing method",
            StringToSign=claim.texts[0].decode(errors="replace"),
        )

    def _admitted_secret(self, incoming: Incoming, claim: Claim, secrets: Iterable[str]) -> str | None:
        """Return the secret that made a signature, unless it must be treated as a wrong guess."""
        secret = _secret_of(claim, secrets)
        if secret is None or not self._authenticator.is_open_to(claim.access_key, incoming.client_address):
            return None
        try:
            self._authenticator.printed.check(secret, incoming.client_address, incoming.head.headers)
        except AuthenticationFailed as error:
            raise S3Error("AccessDenied", error.message, status=401) from None
        return secret

    async def _verify_again(self, access_key: str, secret: str, client_address: str) -> Principal:
        """Return the signer at the end of a body. The signature's time no longer matters."""
        signer = await self._authenticator.find_signer(access_key, client_address)
        if signer is None or secret not in signer[1]:
            raise _unknown_key()
        self._authenticator.note_use(signer[0])
        return signer[0]

    def _check_v2_enabled(self) -> None:
        if not self._services.settings.signature_v2:
            raise _unsupported_mechanism()


def _signs_undeclared_hash(head: RequestHead) -> bool:
    return PAYLOAD_HEADER not in head.headers and head.headers.get("authorization", "").startswith(ALGORITHM)


def _secret_of(claim: Claim, secrets: Iterable[str]) -> str | None:
    """Return the secret that made a signature, if it is one of these."""
    signature = claim.signature.encode()
    for secret in secrets:
        for text in claim.texts:
            if hmac.compare_digest(claim.sign(secret, text).encode(), signature):
                return secret
    return None


def _check_no_session(fields: Mapping[str, str]) -> None:
    if fields.get(_SESSION_TOKEN):
        raise S3Error("InvalidToken", "CallFS issues no session tokens; unset AWS_SESSION_TOKEN")


def _unknown_key() -> S3Error:
    return S3Error(
        "InvalidAccessKeyId",
        "the access key ID is unknown, expired or revoked; use one from 'callfs key create --s3', or the name of a "
        "user in the configuration",
    )


def _two_mechanisms() -> S3Error:
    return S3Error("InvalidArgument", "Only one auth mechanism allowed; the request has two kinds of signatures")


def _unsupported_mechanism() -> S3Error:
    # Some clients match this message and then switch to Version 4.
    message = "The authorization mechanism you have provided is not supported. Please use AWS4-HMAC-SHA256."
    return S3Error("InvalidRequest", message)
