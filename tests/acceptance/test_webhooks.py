"""Webhooks from real daemons to receivers on loopback ports. The reference library verifies the signatures."""

import json
import re
import signal
import ssl
from base64 import b64encode
from contextlib import closing

import pytest
from standardwebhooks import WebhookVerificationError

from callfs.cli.tls import self_signed_pair
from callfs.client import BadRequest, Client, Conflict, ConnectionFailed, NotFound
from callfs.client.connections import ConnectionPool
from tests.acceptance.conftest import DaemonShare, shown_on_failure
from tests.support.cluster import running_cluster
from tests.support.daemon import callfs
from tests.support.feed import LOOPBACK, Receiver, page
from tests.support.raftcluster import running_raft_cluster
from tests.support.waiting import eventually

KEY_SECRET = "a secret for the webhooks' keys"


@pytest.fixture
def receiver():
    with closing(Receiver()) as started:
        yield started


def client_of(daemon):
    return Client(daemon.origin, daemon.keys["carol"])


@pytest.fixture(scope="module")
def hook_share(tmp_path_factory):
    settings = {**LOOPBACK, "auth": {"key_secret": KEY_SECRET}}
    with closing(DaemonShare(lambda: tmp_path_factory.mktemp("webhooks"), settings, workers=2)) as share:
        yield share


@pytest.fixture
def node(hook_share, request):
    """A daemon that may send to loopback, and that has no webhooks."""
    shown_on_failure(request, hook_share.daemon())
    return hook_share.daemon()


@pytest.fixture
def admin(node):
    with client_of(node) as client:
        yield client
        for hook in client.webhooks():
            client.remove_webhook(hook.id)


def metric(daemon, name):
    with closing(daemon.client("carol")) as client:
        found = re.search(
            rf"^{re.escape(name)} (\S+)", client.request("GET", "/metrics").body.decode(), re.MULTILINE
        )
    return float(found[1]) if found else 0


def wait_state(admin, state, backlog):
    def matching():
        return [each for each in admin.webhooks() if (each.state, each.backlog) == (state, backlog)]

    return eventually(matching, what=f"a {state} webhook with a backlog of {backlog}")[0]


def reload(daemon, changes):
    def reloads():
        return sum(each.get("event") == "reloaded" for each in daemon.events())

    before = reloads()
    daemon.write_config(changes)
    daemon.signal(signal.SIGHUP)
    eventually(lambda: reloads() > before, what="the reload")


def test_signed_and_in_order(node, admin, receiver):
    admin.write("/order/earlier", b"")
    hook, other = admin.add_webhook(receiver.url, "/order"), admin.add_webhook(receiver.url, "/unused")
    cursor = admin.changes("/order").cursor
    for number in range(10):
        admin.write(f"/order/é {number}", b"x" * number)
        admin.write("/order-not", b"")
    admin.remove("/order", recursive=True)
    receiver.wait_for("deleted /order")
    expected = page(node.client("carol"), "/order", cursor=cursor)["changes"]
    messages = [each.verified(hook.secret) for each in receiver.requests]
    assert messages == [{"type": each["kind"], "timestamp": each["time"], "data": each} for each in expected]
    assert len({each.id for each in receiver.requests}) == 11
    assert receiver.requests[0].headers["content-type"] == "application/json"
    with pytest.raises(WebhookVerificationError):
        receiver.requests[0].verified(other.secret)


def test_filters(node, admin, receiver):
    receiver.status = 503
    options = "--path", "/films", "--kind", "created,moved", "--name", "*.mp4", "-c", str(node.config_path)
    assert callfs("webhook", "add", receiver.url, *options).returncode == 0
    assert "/films (created, moved, *.mp4)" in callfs("webhook", "list", "-c", str(node.config_path)).stdout
    for name in ("a.txt", "a.mp4", "a.mp4", "b.txt", "b.mp4"):
        admin.write(f"/films/{name}", b"")
    hook = wait_state(admin, "failing", 2)
    assert admin.skip_webhook_message(hook.id).path == "/films/a.mp4"
    receiver.status = 204
    receiver.wait_for("created /films/b.mp4")
    assert receiver.accepted() == ["created /films/b.mp4"]
    for wrong in ({"kinds": ["create"]}, {"name": "films/*.mp4"}):
        with pytest.raises(BadRequest):
            admin.add_webhook(receiver.url, **wrong)


def test_failing_receiver(node, admin, receiver):
    receiver.status = 503
    url = receiver.url.replace("//", "//me:pass%40word@") + "?token=in-the-query"
    hook = admin.add_webhook(url, "/failing")
    admin.write("/failing/a", b"")
    admin.write("/failing-not", b"")
    admin.write("/failing/b", b"")
    listed = wait_state(admin, "failing", 3)
    assert "503" in listed.last_error
    assert (listed.secret, listed.url) == (None, url.replace("pass%40word", "***"))
    eventually(lambda: metric(node, "callfs_webhook_backlog") == 3, what="the backlog metric")
    assert metric(node, "callfs_webhook_oldest_age_seconds") > 0
    assert metric(node, 'callfs_webhook_deliveries_total{status="failed"}') > 0
    receiver.status = 204
    assert wait_state(admin, "active", 0).last_error is None
    assert receiver.accepted() == ["created /failing", "created /failing/a", "created /failing/b"]
    assert {each.id for each in receiver.requests if each.status == 503} == {receiver.requests[-3].id}
    assert receiver.requests[0].target == "/hook?token=in-the-query"
    assert receiver.requests[0].headers["authorization"] == f"Basic {b64encode(b'me:pass@word').decode()}"
    eventually(lambda: metric(node, "callfs_webhook_backlog") == 0, what="the end of the backlog")
    assert "webhook_failed" in node.log_text()
    assert not [
        each for each in (hook.secret, KEY_SECRET, "pass%40word", "in-the-query") if each in node.log_text()
    ]


def test_an_ipv6_address(admin, receiver):
    authority = f"[::ffff:127.0.0.1]:{receiver.port}"
    assert admin.test_webhook(admin.add_webhook(f"http://{authority}?a=%7e").id).error is None
    assert (receiver.requests[0].headers["host"], receiver.requests[0].target) == (authority, "/?a=%7e")


def test_disabled_by_410(node, admin, receiver):
    receiver.status = 410
    hook = admin.add_webhook(receiver.url, "/gone")
    admin.write("/gone/a", b"")
    wait_state(admin, "disabled", 2)
    eventually(lambda: metric(node, "callfs_webhooks_disabled") == 1, what="the metric")
    receiver.status = 204
    admin.enable_webhook(hook.id)
    receiver.wait_for("created /gone/a")
    assert [each.summary for each in receiver.requests] == ["created /gone", "created /gone", "created /gone/a"]


def test_retry_after_and_skip(admin, receiver):
    receiver.status, receiver.headers["Retry-After"] = 429, "600"
    hook = admin.add_webhook(receiver.url, "/skip")
    admin.write("/skip/a", b"")
    wait_state(admin, "failing", 2)
    receiver.status = 204
    with closing(Receiver()) as other:
        other.status = 429
        admin.add_webhook(other.url, "/skip-not")
        admin.mkdir("/skip-not")
        eventually(lambda: len(other.requests) > 1, what="the retry of a later message without Retry-After")
    skipped = admin.skip_webhook_message(hook.id)
    assert (skipped.kind, skipped.path) == ("created", "/skip")
    receiver.wait_for("created /skip/a")
    assert [each.summary for each in receiver.requests] == ["created /skip", "created /skip/a"]
    with pytest.raises(Conflict, match="no failed message"):
        admin.skip_webhook_message(hook.id)


def test_skip_is_not_repeated_after_a_lost_response(admin, receiver, monkeypatch):
    receiver.status, send = 400, ConnectionPool.send
    hook = admin.add_webhook(receiver.url, "/once")
    admin.write("/once/a", b"")
    wait_state(admin, "failing", 2)

    def lose_response(pool, request):
        monkeypatch.setattr(ConnectionPool, "send", send)
        send(pool, request).read()
        raise ConnectionFailed("lost", sent=True)

    monkeypatch.setattr(ConnectionPool, "send", lose_response)
    with pytest.raises(ConnectionFailed):
        admin.skip_webhook_message(hook.id)
    wait_state(admin, "failing", 1)


def test_removed_webhook_gets_nothing(admin, receiver):
    hook = admin.add_webhook(receiver.url + "/removed", "/removed")
    admin.add_webhook(receiver.url, "/removed")
    admin.mkdir("/removed")
    eventually(lambda: len(receiver.requests) == 2, what="both deliveries")
    admin.remove_webhook(hook.id)
    admin.write("/removed/a", b"")
    admin.write("/removed/b", b"")
    receiver.wait_for("created /removed/b")
    assert [each.target for each in receiver.requests[2:]] == ["/hook", "/hook"]
    for action in (admin.remove_webhook, admin.enable_webhook, admin.test_webhook, admin.skip_webhook_message):
        for name in (hook.id, "\0"):
            with pytest.raises(NotFound):
                action(name)


def test_responses(admin, receiver):
    """A redirect is a failure, and a body that never ends does not hold the sender."""
    hook = admin.add_webhook(receiver.url, "/unused")
    receiver.status = 302
    assert "redirects are not followed" in admin.test_webhook(hook.id).error
    receiver.status, receiver.endless = 200, True
    assert admin.test_webhook(hook.id).delivered
    assert [each.target for each in receiver.requests] == ["/hook", "/hook"]


def test_a_pattern_is_refused_unless_it_is_a_name(admin, receiver):
    for path in ("/inbox/*.pdf", "/{in,out}box", "/Trip [2024]"):
        with pytest.raises(BadRequest, match="not a pattern"):
            admin.add_webhook(receiver.url, path)
    assert list(admin.webhooks()) == []
    admin.mkdir("/Trip [2024]")
    assert admin.add_webhook(receiver.url, "/Trip [2024]").path == "/Trip [2024]"


def test_bad_urls(admin):
    tails = ["/x y", "/#x", ":0", ":99999", ":x", "/é", "/\n", "/" + "x" * 2000]
    urls = ["", "127.0.0.1", "ftp://127.0.0.1", "http://", "http://[::1", "http://a..b"]
    for url in urls + [f"http://127.0.0.1{tail}" for tail in tails]:
        with pytest.raises(BadRequest, match="url must"):
            admin.add_webhook(url)
    assert admin.webhooks() == []


def test_only_administrators(node, admin, receiver):
    hook = admin.add_webhook(receiver.url, "/unused")
    requests = [("GET", ""), ("POST", ""), ("DELETE", f"/{hook.id}")]
    for method, suffix in [*requests, *(("POST", f"/{hook.id}/{each}") for each in ("test", "enable", "skip"))]:
        body = json.dumps({"url": receiver.url}).encode() if (method, suffix) == ("POST", "") else None
        assert node.client("alice").request(method, f"/v1/webhooks{suffix}", body).refused(403, "PERMISSION_DENIED")
    assert ([each.id for each in admin.webhooks()], receiver.requests) == ([hook.id], [])


def test_commands(node, admin, receiver, tmp_path):
    def run(*arguments, user=None, status=0):
        """Run a command as a user of the server, or else in the node's directory without an API key."""
        environment = {"XDG_CONFIG_HOME": str(tmp_path)}
        if user is not None:
            environment |= {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys[user]}
        ran = callfs("webhook", *arguments, environment=environment, folder=node.folder)
        assert ran.returncode == status, ran.stderr
        return ran.stderr if status else ran.stdout

    secret = run("add", receiver.url, "--path", "/inbox").strip()
    tested = json.loads(run("test", receiver.url, "--json", user="carol"))
    assert (tested["ok"], tested["delivered"], tested["status"]) == (True, True, receiver.status)
    assert receiver.requests[0].verified(secret)["type"] == "test"
    listed = json.loads(run("list", "--json", "-c", str(node.config_path), user="alice"))
    assert (listed["path"], listed["state"], "secret" in listed) == ("/inbox", "active", False)
    assert run("list").splitlines()[1].split() == [listed["id"], "active", "0", "/inbox", receiver.url]
    receiver.status = 500
    assert "status 500" in run("test", listed["id"], status=1)
    assert "administrator" in run("list", user="alice", status=4)
    admin.mkdir("/inbox")
    wait_state(admin, "failing", 1)
    report = json.loads(run("skip", listed["id"], "--json"))
    assert (report["id"], report["kind"], report["path"]) == (listed["id"], "created", "/inbox")
    assert "status 500" in report["delivery_error"]
    skipped, failure = report["messages"]
    assert (skipped, "status 500" in failure) == ("Skipped the message: created /inbox", True)
    run("enable", listed["id"])
    run("remove", listed["id"])
    assert "no such webhook" in run("remove", listed["id"], status=3)


def test_settings(start_daemon, receiver):
    """A configuration without the new settings needs only the allowed network, and a reload applies both."""
    daemon = start_daemon()
    with client_of(daemon) as admin:
        with pytest.raises(BadRequest, match=re.escape('webhooks: {allowed_networks: ["127.0.0.1"]}')):
            admin.add_webhook(receiver.url)
        reload(daemon, LOOPBACK)
        old = admin.add_webhook(receiver.url)
        reload(daemon, {"auth": {"key_secret": KEY_SECRET}})
        new = admin.add_webhook(receiver.url)
        assert admin.test_webhook(old.id).delivered
        reload(
            daemon,
            {"auth": {"single_use_link_secret": "another link secret", "key_secret": ["x" * 16, KEY_SECRET]}},
        )
        assert "auth.key_secret" in admin.test_webhook(old.id).error
        assert admin.test_webhook(new.id).delivered
        reload(daemon, {"webhooks": {"allowed_networks": []}})
        assert "allowed_networks" in admin.test_webhook(new.id).error
    for request, hook in zip(receiver.requests, (old, new), strict=True):
        request.verified(hook.secret)


def test_certificates(start_daemon, tmp_path):
    def secure_receiver(name, host):
        (tmp_path / name).write_text("".join(self_signed_pair([host], 30)))
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(tmp_path / name)
        return closing(Receiver(tls))

    with (
        secure_receiver("good", "127.0.0.1") as good,
        secure_receiver("misnamed", "other.example") as misnamed,
        secure_receiver("unknown", "127.0.0.1") as unknown,
    ):
        (tmp_path / "ca").write_text((tmp_path / "good").read_text() + (tmp_path / "misnamed").read_text())
        with client_of(start_daemon(LOOPBACK, environment={"SSL_CERT_FILE": str(tmp_path / "ca")})) as admin:
            errors = [
                admin.test_webhook(admin.add_webhook(each.url).id).error for each in (good, misnamed, unknown)
            ]
    assert errors[0] is None
    assert "certificate" in errors[1]
    assert "certificate" in errors[2]
    assert misnamed.requests == unknown.requests == []


def test_killed_during_a_delivery(start_daemon, receiver):
    daemon = start_daemon(LOOPBACK)
    with client_of(daemon) as admin:
        admin.add_webhook(receiver.url)
        admin.write("/a", b"")
        receiver.wait_for("created /a")
        receiver.status = None
        admin.write("/b", b"")
        admin.write("/c", b"")
        eventually(lambda: len(receiver.requests) == 2, what="the held request")
        daemon.kill()
        daemon.start()
        # A request in flight does not delay a graceful stop either.
        eventually(lambda: len(receiver.requests) == 3, within_seconds=5, what="a prompt retry")
        assert daemon.terminate(within_seconds=10) == 0
        receiver.status = 204
        daemon.start()
        receiver.wait_for("created /c", within_seconds=5)
    assert receiver.accepted() == ["created /a", "created /b", "created /c"]
    assert len({each.id for each in receiver.requests[1:4]}) == 1
    assert not [each for each in daemon.events() if each["level"] in ("error", "critical")]


@pytest.mark.full
@pytest.mark.parametrize("store", ["postgres", "redis", "raft"])
def test_another_node_takes_over(store, receiver, tmp_path):
    running = (
        running_raft_cluster(tmp_path, settings=LOOPBACK)
        if store == "raft"
        else running_cluster(tmp_path, store, settings=LOOPBACK, nodes=2)
    )
    with running as cluster:
        admins = {node: client_of(node) for node in cluster.nodes}
        hook = admins[cluster.nodes[0]].add_webhook(receiver.url)
        admins[cluster.nodes[1]].write("/a", b"")
        wait_state(admins[cluster.nodes[1]], "active", 0)
        (sender,) = (
            each for each in cluster.nodes if metric(each, 'callfs_webhook_deliveries_total{status="delivered"}')
        )
        sender.kill()
        del admins[sender]
        next(iter(admins.values())).write("/b", b"")
        receiver.wait_for("created /b", within_seconds=40)
    assert receiver.accepted() == ["created /a", "created /b"]
    receiver.requests[-1].verified(hook.secret)
