"""The OpenAPI operations for signing in, and for passwords and identities."""

from __future__ import annotations

from callfs.web.openapi.operations import Operation
from callfs.web.openapi.schemas import Schema, boolean, json_body, json_content, object_schema, text

_TAG = "sign-in"
_LOGIN, _OIDC = "/v1/login", "/v1/oidc"
_PASSWORD, _IDENTITY = "/v1/users/{name}/password", "/v1/users/{name}/identity"
_USER = "The user's name."
_TLS_RULE = "Requests from other machines need TLS, unless server.basic_over_http is set."
_SESSION = (
    "The session. Its key is a bearer token for 12 hours.",
    json_content(object_schema({"user": text(), "key": text(), "expires_at": text(format="date-time")})),
)
_METHODS = object_schema(
    {
        "has_password": boolean(),
        "identity": object_schema({"issuer": text(), "subject": text()}) | {"type": ["object", "null"]},
    }
)


def _body(properties: Schema, *required: str) -> Schema:
    return json_body(object_schema(properties, required or tuple(properties), additionalProperties=False), "")


SIGN_IN_OPERATIONS: dict[tuple[str, str], Operation] = {
    (_LOGIN, "GET"): Operation(
        id="checkLogin",
        tag=_TAG,
        summary="Check that a password may be sent on this connection",
        description=_TLS_RULE,
        results={"204": ("A password may be sent.", {})},
        errors=("403",),
    ),
    (_LOGIN, "POST"): Operation(
        id="login",
        tag=_TAG,
        summary="Exchange a password for a session",
        description=_TLS_RULE,
        results={"201": _SESSION},
        errors=("400", "401", "403", "413", "429"),
        body=_body({"user": text(), "password": text()}),
    ),
    (_LOGIN, "DELETE"): Operation(
        id="logout",
        tag=_TAG,
        summary="End the session that authenticates this request",
        results={"204": ("The session has ended on all nodes.", {})},
        errors=("400", "404"),
    ),
    ("/v1/users/{name}/login", "GET"): Operation(
        id="getSignInMethods",
        tag=_TAG,
        summary="Get how a user can sign in",
        description="For the user and for administrators.",
        results={"200": ("Whether the user has a password, and their identity or null.", json_content(_METHODS))},
        errors=("403", "404"),
        path_description=_USER,
    ),
    (_PASSWORD, "PUT"): Operation(
        id="setPassword",
        tag=_TAG,
        summary="Set a user's password, and end their sessions",
        description=f"Administrators can set anyone's. Other users must give their current one. {_TLS_RULE}",
        results={"204": ("The password is set.", {})},
        errors=("400", "403", "404", "409", "413", "429"),
        body=_body(
            {"password": text(minLength=8, maxLength=1000), "current_password": {"type": ["string", "null"]}},
            "password",
        ),
        path_description=_USER,
    ),
    (_PASSWORD, "DELETE"): Operation(
        id="removePassword",
        tag=_TAG,
        summary="Remove a user's password, and end their sessions",
        description="For administrators only.",
        results={"204": ("The user has no password.", {})},
        errors=("403", "404"),
        path_description=_USER,
    ),
    (_OIDC, "GET"): Operation(
        id="getProvider",
        tag=_TAG,
        summary="Get the name of the OpenID Connect provider",
        results={
            "200": (
                "The name is null if no provider is configured.",
                json_content(object_schema({"name": {"type": ["string", "null"]}})),
            )
        },
    ),
    (f"{_OIDC}/start", "POST"): Operation(
        id="startOidc",
        tag=_TAG,
        summary="Start a sign-in at the provider",
        results={
            "200": (
                "The page to open, and the secret to keep until the provider redirects to the web UI.",
                json_content(object_schema({"url": text(), "flow": text()})),
            )
        },
        errors=("409", "429"),
    ),
    (f"{_OIDC}/finish", "POST"): Operation(
        id="finishOidc",
        tag=_TAG,
        summary="Exchange the provider's response for a session",
        results={"201": _SESSION},
        errors=("400", "401", "403", "409", "413", "429"),
        body=_body({"flow": text(), "state": text(), "code": text()}),
    ),
    (_IDENTITY, "PUT"): Operation(
        id="attachIdentity",
        tag=_TAG,
        summary="Let a person at the provider sign in as this user",
        description="For administrators only.",
        results={"204": ("The identity is attached.", {})},
        errors=("400", "403", "404", "409", "413"),
        body=_body({"subject": text("The sub claim of the person's ID token.", minLength=1, maxLength=255)}),
        path_description=_USER,
    ),
    (_IDENTITY, "DELETE"): Operation(
        id="detachIdentity",
        tag=_TAG,
        summary="Detach a user's identity, and end their sessions",
        description="For administrators only.",
        results={"204": ("The user has no identity.", {})},
        errors=("403", "404"),
        path_description=_USER,
    ),
}
