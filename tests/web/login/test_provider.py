"""The client of the OpenID Connect provider, against a provider that misbehaves."""

import time
from unittest.mock import patch

import pytest
from twisted.internet import reactor
from twisted.trial.unittest import TestCase

from callfs.config.schema import OidcConfig
from callfs.config.secret import Secret
from callfs.errors import AuthenticationFailed, ServiceUnavailable
from callfs.web.login import provider
from callfs.web.login.claims import check_admitted
from callfs.web.login.provider import Flow, Provider
from tests.support.oidc import CLIENT_ID, CLIENT_SECRET, DISCOVERY, MockProvider, new_key

FLOW = Flow("the browser's secret")


class TestProvider(TestCase):
    def setUp(self):
        self.mock = MockProvider()
        self.addCleanup(self.mock.close)
        self.client = self.new_client()

    def new_client(self, secret=CLIENT_SECRET, **settings):
        settings = OidcConfig(client_id=CLIENT_ID, client_secret=Secret(secret), **settings)
        return Provider(reactor, self.mock.url, settings, "https://files.example/")

    async def sign_in(self, flow=FLOW, **token):
        callback = self.mock.authorize(await self.client.authorization_url(FLOW), **token)
        return await self.client.redeem(flow, callback["code"])

    async def test_key_rotation(self):
        assert (await self.sign_in())["sub"] == "1"
        withdrawn = self.mock.key
        self.mock.rotate()
        assert (await self.sign_in())["sub"] == "1"
        with pytest.raises(AuthenticationFailed, match="Signature"):
            await self.sign_in(sign=(withdrawn, "ES256"))

    async def test_secret_in_the_form(self):
        self.mock.discovery["token_endpoint_auth_methods_supported"] = ["client_secret_post"]
        assert (await self.sign_in())["sub"] == "1"

    async def test_user_info_completes_the_token(self):
        claims = await self.sign_in(groups=["a"], preferred_username="x", in_token={"preferred_username": "erin"})
        assert (claims["groups"], claims["preferred_username"]) == (["a"], "erin")

    async def test_user_info_does_not_verify_another_address(self):
        claims = await self.sign_in(email="a@own.example", email_verified=True, in_token={"email": "a@x.example"})
        assert (claims["email"], claims.get("email_verified")) == ("a@x.example", None)

    async def test_user_info_of_another_person(self):
        for info in ({"sub": "2"}, {}):
            self.mock.overrides = {"/userinfo": (200, info)}
            with pytest.raises(AuthenticationFailed, match="another person"):
                await self.sign_in()

    async def test_user_info_needs_a_secure_url(self):
        with patch.object(provider, "is_secure_url", lambda url: "userinfo" not in url):
            assert "groups" not in await self.sign_in(groups=["a"])

    async def test_failing_user_info_admits_nobody(self):
        for response in ((401, {"sub": "1"}), (200, []), (200, b"a.signed.jwt")):
            self.mock.overrides = {"/userinfo": response}
            claims = await self.sign_in(in_token={"email": "a@x.example"})
            for rule in ({"allowed_groups": ("a",)}, {"allowed_domains": ("x.example",)}):
                with pytest.raises(ServiceUnavailable, match="userinfo to false"):
                    check_admitted(claims, OidcConfig(**rule))

    async def test_without_user_info(self):
        self.mock.overrides = {"/userinfo": (500, {})}
        assert (await self.sign_in(in_token={"groups": [], "preferred_username": "erin"}))["groups"] == []
        self.client = self.new_client(userinfo=False)
        assert (await self.sign_in())["sub"] == "1"
        del self.mock.discovery["userinfo_endpoint"]
        self.client = self.new_client()
        assert (await self.sign_in())["sub"] == "1"

    async def test_invalid_tokens(self):
        for token in (
            {"aud": "another-client"},
            {"aud": [CLIENT_ID, "another-client"], "azp": "another-client"},
            {"iss": "https://other.example/"},
            {"nonce": "of another sign-in"},
            {"exp": int(time.time()) - 120},
            {"sub": ""},
            *({claim: None} for claim in ("iss", "sub", "aud", "exp", "nonce")),
            {"sign": (None, "none")},
            {"sign": (CLIENT_SECRET * 2, "HS256")},
            {"sign": (new_key(), "ES256")},
        ):
            with pytest.raises(AuthenticationFailed, match="token is not valid"):
                await self.sign_in(**token)

    async def test_refusals(self):
        with pytest.raises(AuthenticationFailed, match="invalid_grant"):
            await self.sign_in(Flow("another browser's secret"))
        self.client = self.new_client("wrong")
        with pytest.raises(AuthenticationFailed, match="invalid_client"):
            await self.sign_in()

    async def test_malfunctions(self):
        discovery = self.mock.discovery
        for path, response in (
            (DISCOVERY, (200, discovery | {"issuer": "https://other.example"})),
            (DISCOVERY, (200, discovery | {"authorization_endpoint": "javascript:void(0)"})),
            (DISCOVERY, (200, discovery | {"padding": "x" * provider.MAX_RESPONSE_BYTES})),
            (DISCOVERY, (302, discovery)),
            (DISCOVERY, (200, b"<html>")),
            ("/token", (500, {})),
            ("/jwks", (200, {"keys": 1})),
        ):
            self.mock.overrides, self.client = {path: response}, self.new_client()
            with pytest.raises(ServiceUnavailable):
                await self.sign_in()

    async def test_stalled_response(self):
        self.mock.overrides = {DISCOVERY: (200, None)}
        with patch.object(provider, "TIMEOUT_SECONDS", 0.2), pytest.raises(ServiceUnavailable):
            await self.sign_in()
