"""An OpenID Connect provider on loopback whose responses a test controls."""

import base64
import hashlib
import json
import secrets
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

import jwt
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.http import AWKWARD_HEADERS

CLIENT_ID, CLIENT_SECRET = "callfs", "a secret: with/odd+characters"
_BASIC = "Basic " + base64.b64encode(b"callfs:a%20secret%3A%20with%2Fodd%2Bcharacters").decode()
DISCOVERY = "/.well-known/openid-configuration"
_PROFILE = ("preferred_username", "groups", "email", "email_verified")


def new_key():
    return ec.generate_private_key(ec.SECP256R1())


class MockProvider:
    """
    A provider that checks the client's secret, the redirect URI and PKCE.

    Like Authelia, it leaves the name, the groups and the address out of the ID token, and returns them as UserInfo.

    :ivar overrides: the status and body to return for a path. A body of ``None`` stalls after the headers.
    """

    def __init__(self):
        self.rotate()
        self.overrides, self._codes, self._closed = {}, {}, threading.Event()
        self._user_info = {}
        provider = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                form = dict(parse_qsl(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()))
                status, body = provider.overrides.get(self.path) or provider._respond(self.path, form, self.headers)
                self.send_response(status)
                self.send_header("Location", f"{provider.url}/jwks")
                for name, value in AWKWARD_HEADERS.items():
                    self.send_header(name, value)
                self.end_headers()
                if body is None:
                    provider._closed.wait()
                else:
                    self.wfile.write(body if isinstance(body, bytes) else json.dumps(body).encode())

            do_POST = do_GET

            def log_message(self, *_):
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        self.discovery = {
            "issuer": f"{self.url}/",
            "authorization_endpoint": f"{self.url}/authorize",
            "token_endpoint": f"{self.url}/token",
            "userinfo_endpoint": f"{self.url}/userinfo",
            "jwks_uri": f"{self.url}/jwks",
        }
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def close(self):
        self._closed.set()
        self._server.shutdown()
        self._server.server_close()

    def rotate(self):
        """Replace the signing key."""
        self.key, self.key_id = new_key(), secrets.token_hex(4)

    def authorize(self, url, /, sign=None, in_token=None, **changes):
        """
        Approve an authorization request, and return the callback's code and state.

        :param sign: the key and the algorithm, instead of the provider's.
        :param in_token: claims that only the ID token has.
        :param changes: claims to set. ``None`` removes one.
        """
        request, now = dict(parse_qsl(urlsplit(url).query)), int(time.time())
        claims = {"iss": f"{self.url}/", "sub": "1", "aud": CLIENT_ID, "iat": now, "exp": now + 60}
        claims = {
            name: value
            for name, value in (claims | {"nonce": request["nonce"]} | changes).items()
            if value is not None
        }
        code = secrets.token_hex(8)
        profile = {name: claims.pop(name) for name in _PROFILE if name in claims}
        self._user_info[f"Bearer access-{code}"] = {"sub": claims.get("sub")} | profile
        claims |= in_token or {}
        self._codes[code] = request, jwt.encode(claims, *(sign or (self.key, "ES256")), {"kid": self.key_id})
        return {"code": code, "state": request["state"]}

    def _respond(self, path, form, headers):
        if path == DISCOVERY:
            return 200, self.discovery
        if path == "/userinfo":
            found = self._user_info.get(headers["Authorization"])
            return (200, found) if found else (401, {"error": "invalid_token"})
        if path == "/jwks":
            public = jwt.algorithms.ECAlgorithm.to_jwk(self.key.public_key(), as_dict=True)
            return 200, {"keys": [{"kty": "unknown", "kid": self.key_id}, public | {"kid": self.key_id}]}
        if headers["Authorization"] != _BASIC and (form.get("client_id"), form.get("client_secret")) != (
            CLIENT_ID,
            CLIENT_SECRET,
        ):
            return 401, {"error": "invalid_client"}
        request, token = self._codes.pop(form["code"], ({}, None))
        challenge = (
            base64.urlsafe_b64encode(hashlib.sha256(form["code_verifier"].encode()).digest()).decode().rstrip("=")
        )
        if (request.get("code_challenge"), request.get("redirect_uri")) != (challenge, form["redirect_uri"]):
            return 400, {"error": "invalid_grant"}
        return 200, {"id_token": token, "access_token": f"access-{form['code']}"}
