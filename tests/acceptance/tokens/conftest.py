"""An application with the customers eve and bob, on a daemon with several workers."""

import secrets

import pytest

from tests.acceptance.conftest import shown_on_failure
from tests.support.daemon import Daemon
from tests.support.tokens import ALL_OPS, KEY_SECRET, Holder, sign, signing_key

ORIGIN = "https://app.example.org"
SETTINGS = {"auth": {"key_secret": KEY_SECRET}}


class App:
    def __init__(self, daemon, in_url=False, user="alice"):
        self.daemon, self.in_url = daemon, in_url
        self.owner = daemon.client(user)
        self.top = f"/app-{secrets.token_hex(4)}"
        self.eve, self.bob = f"{self.top}/eve/", f"{self.top}/bob/"
        self.own = self.owner.stored(self.eve + "own.txt", b"eve's")
        self.foreign = self.owner.stored(self.bob + "cv.txt", b"bob's")
        self.key = signing_key(self.owner, path=self.top)

    def holder(self, *ops, path=None, key=None, via=None, **claims):
        token = sign(key or self.key, path or self.eve, list(ops or ALL_OPS), **claims)
        return Holder(via or self.daemon, token, self.in_url)


@pytest.fixture(scope="module")
def token_daemon(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tokens")
    settings = {
        "server": {"workers": 2, "cors_origins": [ORIGIN]},
        "log": {"audit_path": str(folder / "audit.log")},
        "limits": {"auth_failures": 100_000},
    }
    daemon = Daemon(folder, SETTINGS | settings).start()
    yield daemon
    daemon.close()


@pytest.fixture(params=["header", "prefix"])
def app(token_daemon, request):
    shown_on_failure(request, token_daemon)
    app = App(token_daemon, request.param == "prefix")
    yield app
    assert app.owner.names(app.bob) == ["cv.txt"]
    assert app.owner.content(app.foreign) == b"bob's"
    app.owner.close()
