"""A node imports only what it uses, and keeps its version when an upgrade replaces the installed files."""

import os
import shutil
import signal
import subprocess
import sys
import sysconfig
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

import callfs
from callfs.client import Client
from callfs.web.ui.assets import page_files
from tests.acceptance.test_sign_in import call, enable_factor, session_of, through
from tests.support.feed import LOOPBACK, Receiver
from tests.support.forking import begin, child_environment
from tests.support.full_node import gauge
from tests.support.oidc import CLIENT_ID, CLIENT_SECRET, MockProvider
from tests.support.procfs import main_children
from tests.support.served import Served
from tests.support.waiting import eventually
from tests.support.websocket import WebSocket, websocket_target

UNUSED = (
    *("autobahn", "txaio", "cffi", "pycparser", "treq", "jwt", "segno", "zfec", "acme", "requests", "aioquic"),
    *("botocore", "psycopg", "txredisapi", "apprise", "PIL", "twisted.conch", "callfs.client", "callfs.sftp"),
    *("callfs.raft.core", "callfs.backends.s3.backend", "callfs.offline.backup", "callfs.cli.importing"),
)
LISTS_MODULES = """
import atexit, sys
from callfs.__main__ import main
atexit.register(lambda: print("modules:", *sys.modules))
main()
"""
SERVER = """
import os, sys, threading
from callfs.daemon import process

def forbid_slow_import_in_reactor(event, arguments):
    if event == "import" and arguments[0] == "autobahn" and threading.current_thread() is threading.main_thread():
        os._exit(1)

sys.addaudithook(forbid_slow_import_in_reactor)
process.usable_cores = lambda: 2
from twisted.scripts.twistd import run
sys.argv[1:1] = "--nodaemon", "--pidfile=", "callfs"
run()
"""
CONTENT = bytes(range(256)) * 1024


def test_a_default_node_imports_no_unused_package(tmp_path):
    with closing(Served(tmp_path)) as node, node.log_path.open("wb") as log:
        command = sys.executable, "-c", LISTS_MODULES, "serve", str(node.directory)
        environment = child_environment(node.environment)
        node.process = begin(command, stdout=log.fileno(), stderr=log.fileno(), environment=environment, fresh=True)
        eventually(lambda: "CallFS is running" in node.log_text(), within_seconds=30, what="the announcement")
        assert node.terminate() == 0
        modules = set(node.log_text().partition("modules:")[2].split())
    assert "callfs.daemon.s3_api" in modules
    assert modules.intersection(UNUSED) == set()


class Installation:
    """A copy of CallFS, with links to the standard library and the other packages. Python finds nothing else."""

    def __init__(self, home):
        self._home, self._packages = home, home / "packages"
        standard = Path(sysconfig.get_path("stdlib"))
        links = {
            home / sys.platlibdir / standard.name: standard,
            self._packages: Path(sysconfig.get_path("platlib")),
        }
        for target, source in links.items():
            target.mkdir(parents=True)
            for entry in source.iterdir():
                if entry.name not in ("callfs", "twisted", "site-packages") and entry.suffix != ".pth":
                    (target / entry.name).symlink_to(entry)
        package = Path(callfs.__file__).parent
        for source, option in ((package, "-a"), (links[self._packages] / "twisted", "-as")):
            subprocess.run(["cp", option, source, self._packages], check=True)
        # twistd imports all plugins, such as Autobahn's, unless its cache is current.
        plugins = self._packages / "twisted/plugins"
        (plugins / "dropin.cache").unlink(missing_ok=True)
        for plugin in (*plugins.glob("autobahn_*.py"), *plugins.glob("callfs*.py")):
            plugin.unlink()
        for plugin in (package.parent / "twisted/plugins").glob("*.py"):
            shutil.copy(plugin, plugins)
        self.python = os.path.realpath(sys.executable)
        self.environment = {"PYTHONHOME": str(home), "PYTHONPATH": str(self._packages)}

    def upgrade(self):
        """Remove Python's library and all packages, and install a CallFS that cannot be used."""
        files = [path for path in (self._packages / "callfs").rglob("*") if path.suffix in (".py", ".js")]
        shutil.rmtree(self._home)
        for path in files:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text("raise SystemExit('the other version')")


def has_pinned(fork_server):
    """Return whether a fork server waits for a request."""
    process = Path(f"/proc/{fork_server}")
    return "klein" in (process / "maps").read_text() and "(sleeping)" in (process / "status").read_text()


def check_transfers(client):
    with WebSocket(client, websocket_target("/file", f"mode=upload&size={len(CONTENT)}")) as upload:
        upload.send(CONTENT)
        assert upload.receive_all()[1] == 1000
    with WebSocket(client, websocket_target("/file")) as download:
        assert b"".join(frame.payload for frame in download.receive_all()[0]) == CONTENT
    assert client.put("/coded", CONTENT, "erasure=true").status in (200, 201)
    assert client.content("/coded") == CONTENT
    assert client.request("GET", "/page/app.js").body == page_files()["app.js"].content
    query = '<?xml version="1.0" encoding="cp1252"?><propfind xmlns="DAV:"><allprop/></propfind>'
    assert client.request("PROPFIND", "/dav/", query.encode(), {"Depth": "1"}).status == 207


@pytest.fixture
def provider():
    with closing(MockProvider()) as provider:
        yield provider


@pytest.mark.tools
def test_features_are_first_used_after_an_upgrade(start_daemon, provider, tmp_path):
    """The standard library disappears too, as in https://github.com/saltstack/salt/issues/69807."""
    installation = Installation(tmp_path / "installation")
    settings = {
        "server": {"workers": "auto", "trusted_proxies": ["127.0.0.1"], "external_url": "https://files.example"},
        "auth": {
            "oidc": {
                "issuer": provider.url,
                "client_id": CLIENT_ID,
                "client_secret": CLIENT_SECRET,
                "create_users": True,
            },
            "key_secret": "a secret for the webhooks' keys",
        },
        "limits": {"memory": "768MiB"},
        "erasure": {"enabled": True},
        **LOOPBACK,
    }
    launcher = installation.python, "-c", SERVER
    node = start_daemon(settings, launcher=launcher, environment=installation.environment, fresh=True)
    (fork_server,) = main_children(node.pid)
    eventually(lambda: has_pinned(fork_server), what="the start of the fork server")

    installation.upgrade()

    check_transfers(node.client())
    with Client(node.origin, node.keys["carol"]) as admin, closing(Receiver()) as receiver:
        assert enable_factor(node, session_of(node, admin, "dana")["key"])[1].status == 200
        assert through(provider, node, preferred_username="erin").status == 201
        admin.add_webhook(receiver.url)
        admin.write("/announced", b"content")
        eventually(receiver.accepted, what="a message")
    assert call(node, "GET", "openapi.json", node.keys["carol"]).status == 200
    with ExitStack() as stack:
        for _ in range(70):  # more than the main process keeps
            stack.enter_context(node.client().connect())
        eventually(lambda: gauge(node, "callfs_workers") == 2, what="the workers")
        check_transfers(node.client())
    assert [event for event in node.events() if event["level"] in ("error", "critical")] == []

    # A new fork server would run the other version.
    os.kill(fork_server, signal.SIGKILL)
    with ExitStack() as stack:

        def is_refused():
            for _ in range(10):
                stack.enter_context(node.client().connect())
            return "CallFS was upgraded or removed while this node was running" in node.log_text()

        eventually(is_refused, within_seconds=30, what="the advice to restart")
    assert node.client().content("/file") == CONTENT
    assert "the other version" not in node.log_text()
