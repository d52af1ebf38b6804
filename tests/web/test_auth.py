"""Bearer tokens become principals."""

import pytest

from callfs.auth.authenticator import ApiKeys
from callfs.auth.rate_limit import RateLimiter
from callfs.errors import AuthenticationFailed, CallFSError
from callfs.model import Principal
from callfs.web.credentials import RequestAuthenticator, cookie_name
from callfs.web.routing import Access
from callfs.web.server.http.request_head import RequestHead
from tests.support import unguarded
from tests.support.waiting import completed

SECRET = "internal-secret-of-the-peers"
PEPPER = b"p" * 32


def keys() -> ApiKeys:
    """A few users."""
    return ApiKeys(
        PEPPER,
        {
            "alice": ["alice-key-number-1", "alice-key-number-2"],
            "carol": ["carol-key-number-1"],
            "zoë": ["schlüssel-der-zoë"],
            "api-user-0": ["legacy-key-number-0"],
            "api-user-1": ["legacy-key-number-1"],
        },
        admins=["carol", "api-user-1"],
        internal_secrets=[SECRET, "older-" + SECRET],
    )


def whose(authorization: str | None, access: Access = Access.USER, known: ApiKeys | None = None) -> Principal:
    """Who sends this header."""
    headers = {} if authorization is None else {"authorization": authorization}
    head = RequestHead(method="GET", path="/", query="", host="x", headers=headers, body_length=0)
    return completed(
        RequestAuthenticator(unguarded.authenticator(known or keys())).authenticate(head, "", False, access)
    )


class TestUsers:
    """API keys."""

    @pytest.mark.parametrize(
        ("key", "principal"),
        [
            ("alice-key-number-1", Principal("alice")),
            ("alice-key-number-2", Principal("alice")),
            ("carol-key-number-1", Principal("carol", is_admin=True)),
            ("legacy-key-number-0", Principal("api-user-0")),
            ("legacy-key-number-1", Principal("api-user-1", is_admin=True)),
            ("schlüssel-der-zoë", Principal("zoë")),
            (SECRET, Principal("internal-proxy", is_admin=True)),
            ("older-" + SECRET, Principal("internal-proxy", is_admin=True)),
        ],
    )
    def test_a_key_names_its_user(self, key: str, principal: Principal) -> None:
        """Any of a user's keys, the legacy list by position, the internal secret as internal-proxy."""
        assert whose(f"Bearer {key}") == principal

    @pytest.mark.parametrize("form", ["Bearer {}", "bearer {}", "BEARER {}", "  Bearer   {}  ", "Bearer\t{}\t"])
    def test_case_of_the_scheme_and_blanks_make_no_difference(self, form: str) -> None:
        """The scheme is compared without case, surrounding blanks are ignored."""
        assert whose(form.format("alice-key-number-1")).user == "alice"

    @pytest.mark.parametrize(
        "authorization",
        [
            None,
            "",
            "Bearer",
            "Bearer ",
            "Bearer    ",
            "alice-key-number-1",
            "Basic alice-key-number-1",
            "Beareralice-key-number-1",
            "Bearer unknown-key-number-1",
            "Bearer alice-key-number-1 x",
            "Bearer ALICE-KEY-NUMBER-1",
            "Bearer alice-key-number-",
            "Bearer alice-key-number-1, Bearer alice-key-number-1",
            "Bearer \udcff",
            "Bearer alice",
        ],
    )
    def test_everything_else_is_nobody(self, authorization: str | None) -> None:
        """Missing, malformed, empty or unknown."""
        with pytest.raises(AuthenticationFailed):
            whose(authorization)

    @pytest.mark.parametrize(
        ("authorization", "said"),
        [
            ("Bearer unknown-key-number-1", "aren't valid"),
            ("alice-key-number-1", "the word Bearer is missing"),
            ("Beareralice-key-number-1", "the word Bearer is missing"),
            ("Basic YWxpY2U6a2V5", "Basic"),
            ("bearer ", "no key after Bearer"),
        ],
    )
    def test_the_answer_says_what_is_wrong_with_the_header(self, authorization: str, said: str) -> None:
        """So that nobody doubts a key that is right; nothing of what was sent is repeated."""
        with pytest.raises(AuthenticationFailed, match=said) as caught:
            whose(authorization)
        assert "number" not in caught.value.message
        assert "YWxpY" not in caught.value.message


class TestAccess:
    """Who may call which route."""

    def test_an_internal_route_takes_the_secret_alone(self) -> None:
        """Not even an administrator's key."""
        assert whose(f"Bearer {SECRET}", Access.INTERNAL).user == "internal-proxy"
        for authorization in (None, "Bearer carol-key-number-1", "Bearer nonsense"):
            with pytest.raises(AuthenticationFailed):
                whose(authorization, Access.INTERNAL)


class TestReload:
    """Other keys while the daemon runs."""

    def test_old_keys_end_and_new_ones_begin(self) -> None:
        """From the next request on."""
        known = keys()
        known.replace({"bob": ["bobs-new-key-1234"]}, admins=["bob"], internal_secrets=["a-new-internal-secret"])
        assert whose("Bearer bobs-new-key-1234", known=known) == Principal("bob", is_admin=True)
        assert whose("Bearer a-new-internal-secret", Access.INTERNAL, known).user == "internal-proxy"
        for gone in ("alice-key-number-1", SECRET):
            with pytest.raises(AuthenticationFailed):
                whose(f"Bearer {gone}", known=known)

    def test_keys_are_not_kept(self) -> None:
        """Nothing that the object holds shows a key."""
        held = repr(vars(keys()))
        assert "alice-key-number-1" not in held
        assert SECRET not in held


class TestWrongKeys:
    """Wrong keys are slowed down by address."""

    def attempt(self, authorization: str | None, access: Access = Access.USER) -> str:
        """Send a request from one address; who it was, or the error's code."""
        headers = {} if authorization is None else {"authorization": authorization}
        head = RequestHead(method="GET", path="/", query="", host="x", headers=headers, body_length=0)
        try:
            return completed(
                RequestAuthenticator(self.authenticator).authenticate(head, "192.0.2.1", False, access)
            ).user
        except CallFSError as error:
            return error.code

    def setup_method(self) -> None:
        """Two a minute."""
        self.seconds = 0.0
        self.authenticator = unguarded.authenticator(
            keys(), limit=RateLimiter(2 / 60, 2), seconds=lambda: self.seconds
        )

    def test_too_many(self) -> None:
        """After the allowed ones there is 429 for a while; the right key is let in all the same."""
        assert [self.attempt("Bearer wrong") for _ in range(3)] == ["AUTHENTICATION_FAILED"] * 2 + ["RATE_LIMITED"]
        assert self.attempt("Bearer alice-key-number-1") == "alice"
        self.seconds = 31.0
        assert self.attempt("Bearer wrong") == "AUTHENTICATION_FAILED"

    def test_a_malformed_header_counts(self) -> None:
        assert [self.attempt("wrong") for _ in range(3)] == ["AUTHENTICATION_FAILED"] * 2 + ["RATE_LIMITED"]

    def test_a_key_that_is_verified_again_does_not_count(self) -> None:
        for _ in range(3):
            with pytest.raises(AuthenticationFailed):
                completed(RequestAuthenticator(self.authenticator).reauthenticate("Bearer revoked"))

    def test_what_does_not_count(self) -> None:
        """Missing keys don't count, and other nodes are always told that the secrets differ."""
        for empty in (None, "", "Bearer", "bearer ", "Basic Og=="):
            assert "RATE_LIMITED" not in {self.attempt(empty) for _ in range(3)}
        assert {self.attempt("Bearer wrong", Access.INTERNAL) for _ in range(9)} == {"AUTHENTICATION_FAILED"}
        assert self.attempt("Bearer wrong") == "AUTHENTICATION_FAILED"


class TestCookies:
    def authenticate(self, method, access):
        known = keys()
        known.replace({"alice": ["key"]}, session_secrets=[b"secret"])
        headers = {"cookie": f"{cookie_name('x', True)}={known.sessions.cookie(Principal('alice'), 'key', 0)}"}
        head = RequestHead(method=method, path="/v1/files/a", query="", host="x", headers=headers, body_length=0)
        return completed(
            RequestAuthenticator(unguarded.authenticator(known, now=lambda: 0)).authenticate(
                head, "192.0.2.1", True, access
            )
        )

    def test_reads_with_the_role_of_its_user(self):
        assert self.authenticate("GET", Access.USER) == Principal("alice", is_admin=False)

    @pytest.mark.parametrize(("method", "access"), [("PUT", Access.USER), ("GET", Access.INTERNAL)])
    def test_authorizes_nothing_else(self, method, access):
        with pytest.raises(AuthenticationFailed):
            self.authenticate(method, access)
