"""Signs tokens as an application does, with a stock JWT library."""

import json
import time

import jwt

from tests.support.http import Client

KEY_SECRET = "the secret from which keys are derived"
ALL_OPS = ["read", "list", "create", "replace"]


def post_json(client, target, **fields):
    return client.request("POST", target, json.dumps(fields).encode())


def signing_key(client, **fields):
    answer = post_json(client, "/v1/keys", **{"signing": True, **fields})
    assert answer.status == 201, answer.body
    return answer.json()["key"]


def key_id(key):
    return key.split("_")[1]


def sign(key, path, ops=ALL_OPS, *, secret=None, algorithm="HS256", header=None, **claims):
    """Return a token. A claim that is ``None`` is omitted."""
    claims = {"path": path, "ops": ops, "exp": int(time.time()) + 3600, "max_size": 1000, "sub": "eve", **claims}
    payload = {name: value for name, value in claims.items() if value is not None}
    secret = None if algorithm == "none" else secret or key
    return jwt.encode(payload, secret, algorithm, {"kid": key_id(key), **(header or {})})


class Holder(Client):
    """A client that sends a token in the header or in the URL, on a new connection for each request."""

    def __init__(self, daemon, token, in_url=False):
        super().__init__(daemon.address, None if in_url else token, tls=daemon.trust(), version=daemon.http_version)
        self.token = token
        self.prefix = f"/t/{token}" if in_url else ""

    def request(self, method, target, body=None, headers=None):
        if self.prefix and target.startswith("/t/"):
            target = "/" + target.split("/", 3)[3]
        try:
            return super().request(method, self.prefix + target, body, headers)
        finally:
            self.close()
