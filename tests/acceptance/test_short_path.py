"""
The short path for reads gives exactly what the ordinary path gives.

A header that the short path does not know sends a request down the ordinary path, and has no other effect.
"""

import random
import sqlite3
import ssl
import time
from collections import Counter
from contextlib import ExitStack, closing
from typing import NamedTuple

import pytest

from callfs.client import Client
from tests import tiers
from tests.acceptance.conftest import ROOMY_LIMITS
from tests.acceptance.test_metrics import metrics_of, samples
from tests.support import encryption, http
from tests.support.daemon import Daemon
from tests.support.damage import flip
from tests.support.images import plain
from tests.support.s3_api import RawS3, s3_address, s3_client, s3_settings, target_of
from tests.support.tokens import sign, signing_key
from tests.support.waiting import eventually

ORDINARY = {"X-Unknown": "1"}
PAGE = "https://app.example.org"
SHORT_READS = "callfs_http_short_reads_total"
QUERIES = "callfs_metadata_db_queries_total"
COMPARED_METRICS = (
    "callfs_http_requests_total",
    "callfs_http_request_duration_seconds_count",
    "callfs_http_requests_in_progress",
    "callfs_http_sent_bytes_total",
    "callfs_file_operations_total",
    "callfs_auth_failures_total",
    "callfs_errors_total",
)
BROWSER = {
    "Accept": "image/avif,image/webp,*/*",
    "Accept-Encoding": "gzip, deflate, br, zstd",
    "Accept-Language": "en-US,en;q=0.9",
    "Referer": f"{PAGE}/",
    "sec-ch-ua-mobile": "?0",
    "Sec-Fetch-Dest": "image",
    "User-Agent": "Mozilla/5.0",
}
FILES = {
    "/pub/inline.txt": b"inline " * 100,
    "/pub/empty": b"",
    "/pub/blob.bin": b"a blob " * 3000,
    "/pub/medium.bin": b"medium " * 15_000,
    "/pub/large.bin": b"larger " * 40_000,
    "/pub/picture.jpg": plain((64, 48)),
    "/pub/gr\xfc\xdfe 100%.html": b"<p>text</p>",
    "/pub/private.txt": b"only for alice",
    "/pub/closed/below.txt": b"below a private directory",
    "/pub/" + "deep/" * 13 + "file": b"very deep",
    "/team/notes.txt": b"for a group",
    "/team/sub/blob.bin": b"for a group " * 2000,
    "/guests/welcome.txt": b"for a restricted user",
}
OTHER_TARGETS = ["/pub", "/pub/", "/pub/missing", "/pub/inline.txt/", "/pub/../pub/inline.txt", "/pub//inline.txt"]


def forged(credential):
    return credential[:-8] + ("0" if credential[-8] != "0" else "1") + credential[-7:]


class Request(NamedTuple):
    target: str
    headers: dict
    method: str = "GET"
    is_s3: bool = False


class Node:
    """A daemon with files, and with credentials of every kind."""

    def __init__(self, folder, secure):
        settings = {
            "server": {
                "workers": 1,
                "cors_origins": [PAGE],
                "trusted_proxies": ["127.0.0.1"],
                "enable_quic": False,
            },
            "backend": {"inline_max_size": "auto"},
            "limits": ROOMY_LIMITS,
        }
        self.daemon = Daemon(folder, s3_settings(settings), secure=secure).start()
        tls = ssl.create_default_context(cafile=self.daemon.cert_path) if secure else None
        self.alice, self.admin = (
            Client(self.daemon.origin, self.daemon.keys[user], tls=tls) for user in ("alice", "carol")
        )
        self.clients = {
            False: http.Client(self.daemon.address, None, tls=self.daemon.trust(), version=2 if secure else 1),
            True: http.Client(s3_address(self.daemon), None, tls=self.daemon.trust()),
        }

    def populate(self):
        alice, admin = self.alice, self.admin
        for path, content in FILES.items():
            alice.write(path, content, content_type="image/jpeg" if path.endswith(".jpg") else None)
        alice.change("/pub/private.txt", mode=0o600)
        alice.change("/pub/closed", mode=0o700)
        alice.change("/team", mode=0o700)
        alice.change("/pub/blob.bin", headers={"Cache-Control": "max-age=60"}, tags={"a": "b"}, metadata={"c": "d"})
        alice.thumbnail("/pub/picture.jpg", 160)
        admin.add_user("guest", restricted=True)
        admin.add_user("member", restricted=False)
        admin.add_to_group("team", ["member"])
        admin.set_grants("/guests", {"user:guest": "read"})
        admin.set_grants("/team", {"group:team": "read"})
        stored = {user: admin.create_key(user=user).key for user in ("guest", "member")}
        stored["scoped"] = admin.create_key(user="member", path="/team/sub", level="read").key
        self.keys = {**self.daemon.keys, **stored, "wrong": "wrong", "forged": forged(stored["member"])}
        self.cookies = {user: self._cookie(user) for user in ("alice", "guest")}
        self.cookies |= {f"forged-{user}": forged(cookie) for user, cookie in self.cookies.items()}
        s3_key = admin.create_key(user="guest", s3=True)
        self.signers = {
            "alice": "alice",
            "bob": "bob",
            "guest": (s3_key.access_key_id, s3_key.key),
            "wrong": ("alice", "wrong"),
        }
        self.presigners = {
            name: s3_client(self.daemon, each, signature_version="s3v4") for name, each in self.signers.items()
        }
        rule = {"AllowedOrigins": [PAGE], "AllowedMethods": ["GET"], "ExposeHeaders": ["ETag"]}
        self.presigners["alice"].put_bucket_cors(Bucket="pub", CORSConfiguration={"CORSRules": [rule]})
        expiry = {"ID": "old", "Status": "Enabled", "Filter": {"Prefix": "blob"}, "Expiration": {"Days": 900}}
        self.presigners["alice"].put_bucket_lifecycle_configuration(
            Bucket="pub", LifecycleConfiguration={"Rules": [expiry]}
        )
        key, now = signing_key(self.daemon.client("alice")), int(time.time())
        self.signing_key = key
        self.tokens = {
            "all": sign(key, "/", ["read", "list"], max_age=600),
            "pub": sign(key, "/pub/", ["read"], sub=None, filename="saved.bin"),
            "one": sign(key, "/pub/inline.txt", ["read"]),
            "list": sign(key, "/", ["list"]),
            "thumbnail": sign(key, "/", ["thumbnail"]),
            "expired": sign(key, "/", ["read"], exp=now - 5),
            "early": sign(key, "/", ["read"], nbf=now + 3000),
            "forged": sign(key, "/", ["read"], secret="another secret, which is long enough"),
        }
        self.etags = {path: alice.stat(path).etag for path in FILES}

    def _cookie(self, user):
        with closing(http.Client(self.daemon.address, self.keys[user], tls=self.daemon.trust())) as client:
            return client.request("POST", "/v1/session", b"")["Set-Cookie"].partition(";")[0]

    def with_key(self, user, path, headers=None, query="", method="GET"):
        authorization = {"Authorization": f"Bearer {self.keys[user]}"}
        return Request(http.file_target(path, query), authorization | (headers or {}), method)

    def with_cookie(self, user, path, headers=None, query="", method="GET"):
        return Request(
            http.file_target(path, query), {"Cookie": f"a=b; {self.cookies[user]}"} | (headers or {}), method
        )

    def with_token(self, name, path, headers=None, query="", method="GET"):
        return Request(f"/t/{self.tokens[name]}{http.file_target(path, query)}", headers or {}, method)

    def with_bearer_token(self, name, path, headers=None, query="", method="GET"):
        authorization = {"Authorization": f"Bearer {self.tokens[name]}"}
        return Request(http.file_target(path, query), authorization | (headers or {}), method)

    def signed(self, signer, path, headers=None, query="", method="GET"):
        target = http.quoted(path) + (f"?{query}" if query else "")
        # A proxy adds its headers after the request has been signed.
        signature = RawS3(self.daemon, self.signers[signer]).sign(method, target)
        return Request(target, signature | (headers or {}), method, is_s3=True)

    def presigned(self, signer, path, headers=None, query="", method="GET"):
        _, bucket, *key = path.split("/", 2)
        parameters = {"Bucket": bucket, "Key": "".join(key) or "missing"}
        if query:
            parameters["ResponseContentType"] = "text/plain"
        operation = "get_object" if method == "GET" else "head_object"
        url = self.presigners[signer].generate_presigned_url(operation, parameters)
        return Request(target_of(url), headers or {}, method, is_s3=True)

    def send(self, request, more_headers=None):
        return self.clients[request.is_s3].request(
            request.method, request.target, headers=request.headers | (more_headers or {})
        )

    def counters(self):
        found = Counter()
        for name, labels, value in samples(metrics_of(self.daemon)):
            is_own = name == QUERIES or labels.get("path") == "/metrics"
            is_blob_read = name == "callfs_backend_ops_total" and labels["operation"] == "open"
            if is_blob_read or name == SHORT_READS or (name in COMPARED_METRICS and not is_own):
                found[name, *labels.values()] += value
        return found

    def warm_answer(self, request):
        """Return the response at a moment when the short path has all credentials in its cache."""
        self.daemon.cache_database()
        self.send(request, ORDINARY)
        return self.send(request)

    def is_short(self, request):
        before = self.counters()[SHORT_READS,]
        assert self.warm_answer(request).status in (200, 206, 304)
        return self.counters()[SHORT_READS,] > before

    def close(self):
        for client in (self.alice, self.admin, *self.clients.values()):
            client.close()
        self.daemon.close()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with closing(Node(tmp_path_factory.mktemp("short-path"), secure=False)) as running:
        running.populate()
        yield running


@pytest.fixture(scope="module")
def encrypted_node(tmp_path_factory):
    """A node that encrypts its files, and that speaks TLS and HTTP/2."""
    folder = tmp_path_factory.mktemp("short-path")
    with closing(Node(folder, secure=True)) as running:
        encryption.enable(folder / "saved.keys", running.daemon)
        running.populate()
        yield running


def generated(node, generator):
    """Return a request with random credentials, path, headers and parameters."""
    choose = generator.choice
    build, names = choose(
        [
            (node.with_key, node.keys),
            (node.with_key, node.keys),
            (node.with_cookie, node.cookies),
            (node.with_token, node.tokens),
            (node.with_bearer_token, ["all", "pub", "forged", "list"]),
            (node.signed, node.signers),
            (node.presigned, node.signers),
        ]
    )
    path = choose([*FILES, *FILES, "/pub/picture.jpg", "/pub/picture.jpg", *OTHER_TARGETS])
    etag = node.etags.get(path, '"other"')
    optional = [
        BROWSER,
        {"Origin": choose([PAGE, "https://other.example.org"])},
        {"Sec-Fetch-Site": choose(["same-origin", "cross-site"]), "Sec-Fetch-Mode": choose(["cors", "no-cors"])},
        {choose(["If-None-Match", "If-Match", "If-Range"]): choose([etag, etag, '"other"', "*"])},
        {choose(["If-Modified-Since", "If-Unmodified-Since"]): f"Thu, 01 Jan {choose([1998, 2099])} 00:00:00 GMT"},
        {"Range": choose(["bytes=2-5", "bytes=0-", "bytes=0-1,4-5", "bytes=-3", "bytes=999999-", "lines=1"])},
        {"X-Forwarded-For": "192.0.2.7", "traceparent": f"00-{'ab' * 16}-{'cd' * 8}-01"},
    ]
    headers = {name: value for each in optional if generator.random() < 0.2 for name, value in each.items()}
    queries = ["v=1", "download=true", "download=1&filename=a.txt", "download=maybe", "manifest=true", "entry=a"]
    if build in (node.signed, node.presigned):
        queries = [
            "x-id=GetObject",
            "response-cache-control=no-store",
            "partNumber=2",
            "versionId=null",
            "tagging=",
        ]
    elif path.endswith(".jpg"):
        queries = ["thumbnail=160", "thumbnail=160&v=2", "thumbnail=160&download=true", "thumbnail=7"] * 4
    query = choose([*queries, *[""] * 8])
    return build(choose(list(names)), path, headers, query, choose(["GET", "GET", "GET", "HEAD"]))


def comparable(answer):
    """Return a response without the parts that differ between any two."""
    request_id = answer["X-Request-ID"]
    headers = [(name, value.replace(request_id, "ID")) for name, value in answer.headers if name != "date"]
    return answer.status, headers, answer.body.replace(request_id.encode(), b"ID")


def outcome(node, requests, more_headers):
    """Return the responses, the access events and the change of the metrics."""
    before = node.counters()
    answers = [node.send(request, more_headers) for request in requests]
    wanted = [answer["X-Request-ID"] for answer in answers]

    def all_events():
        by_id = {event["request_id"]: event for event in node.daemon.access_events()}
        return by_id if by_id.keys() >= set(wanted) else None

    by_id = eventually(all_events, what="the access events")
    varying = dict.fromkeys(("time", "duration_seconds", "request_id", "metadata_seconds", "storage_seconds"))
    change = node.counters()
    change.subtract(before)
    del change["callfs_http_sent_bytes_total",]  # it includes the metrics themselves; the events have the sizes
    return list(map(comparable, answers)), [by_id[each] | varying for each in wanted], change


@pytest.mark.parametrize("kind", ["node", "encrypted_node"])
def test_both_paths_agree(request, kind):
    node = request.getfixturevalue(kind)
    generator = random.Random(kind)
    requests = [generated(node, generator) for _ in range(tiers.sized(700 if kind == "node" else 200, 10_000))]
    answers, events, metrics = outcome(node, requests, {})
    ordinary_answers, ordinary_events, ordinary_metrics = outcome(node, requests, ORDINARY)
    for each, *results in zip(requests, answers, ordinary_answers, events, ordinary_events, strict=True):
        assert results[0] == results[1], each
        assert results[2] == results[3], each
    assert ordinary_metrics.pop((SHORT_READS,)) == 0
    assert metrics.pop((SHORT_READS,)) > len(requests) / 8
    assert +metrics == +ordinary_metrics
    assert {status for status, _, _ in answers} >= {200, 206, 304, 400, 401, 403, 404}


def test_the_get_after_a_large_download_skips_the_short_path(node):
    large, small = (node.with_key("alice", path) for path in ("/pub/large.bin", "/pub/inline.txt"))

    def count_short_reads(*requests):
        before = node.counters()[SHORT_READS,]
        with http.Wire(node.daemon.address) as wire:
            for request in requests:
                wire.send_request("GET", request.target, request.headers)
                assert wire.read_answer().status == 200
        return node.counters()[SHORT_READS,] - before

    eventually(lambda: node.is_short(small), what="a read on the short path")
    assert count_short_reads(large, small) == 0
    eventually(lambda: count_short_reads(large, small, small) == 1, what="the return to the short path")


def test_a_batch_gives_each_request_its_own_answer(node):
    """The requests of a stopped process arrive together, and those for one directory share a query."""
    paths = [*FILES, "/pub/missing", "/missing/a", "/pub/closed", "/pub/inline.txt/below"]
    requests = [node.with_key(user, path) for path in paths for user in ("bob", "alice", "member", "guest")]
    random.Random(1).shuffle(requests)
    with ExitStack() as stack:
        wires = [stack.enter_context(http.Wire(node.daemon.address)) for _ in requests]

        def is_served_in_batches():
            node.daemon.cache_database()
            before = node.counters()[SHORT_READS,]
            expected = [comparable(node.send(request, ORDINARY)) for request in requests]
            node.daemon.stop()
            try:
                for wire, request in zip(wires, requests, strict=True):
                    wire.send_request("GET", request.target, request.headers)
            finally:
                node.daemon.cont()
            assert [comparable(wire.read_answer()) for wire in wires] == expected
            return node.counters()[SHORT_READS,] - before > 20

        eventually(is_served_in_batches, what="a batch that finds the credentials in the cache")


@pytest.mark.parametrize("kind", ["node", "encrypted_node"])
def test_the_reads_of_real_clients_are_short(request, kind):
    node = request.getfixturevalue(kind)
    fetch = BROWSER | {"Origin": PAGE, "Sec-Fetch-Mode": "cors", "Sec-Fetch-Site": "cross-site"}
    node.tokens["new"] = sign(node.signing_key, "/pub/blob.bin", ["read"])
    requests = [
        node.with_key("alice", "/pub/medium.bin", {"X-Forwarded-For": "192.0.2.7"}),
        node.with_key("member", "/team/sub/blob.bin", {"If-None-Match": '"earlier"'}),
        node.with_key("guest", "/guests/welcome.txt", method="HEAD"),
        node.with_cookie("guest", "/guests/welcome.txt", BROWSER),
        node.with_token("new", "/pub/blob.bin", fetch, "v=1"),
        node.with_token("thumbnail", "/pub/picture.jpg", BROWSER, "v=1&thumbnail=160"),
        node.with_bearer_token("all", "/pub/inline.txt", fetch | {"If-None-Match": node.etags["/pub/inline.txt"]}),
        node.signed("guest", "/guests/welcome.txt", {"Range": "bytes=0-52428799"}),
        node.presigned("alice", "/pub/blob.bin", fetch),
    ]
    for each in requests:
        eventually(lambda: node.is_short(each), what=f"a short read of {each}")  # noqa: B023


def test_a_change_applies_to_the_next_read(node):
    path = "/guests/changing"
    request = node.with_key("guest", path)
    for content in (b"first", b"other", b"a blob " * 4000):
        node.alice.write(path, content)
        assert node.send(request).body == content
        eventually(lambda: node.is_short(request), what="a short read")
    node.alice.change(path, mode=0o600)
    assert node.send(request).status == 403
    node.alice.change(path, mode=0o644)
    key = node.admin.create_key(user="guest")
    node.keys["revoked"] = key.key
    assert node.warm_answer(node.with_key("revoked", path)).status == 200
    node.admin.revoke_key(key.id)
    assert node.send(node.with_key("revoked", path)).status == 401
    node.alice.remove(path)
    assert node.send(request).status == 404


def test_a_thumbnail_in_memory_ends_with_its_grant(node):
    node.alice.write("/lent/picture.jpg", FILES["/pub/picture.jpg"], content_type="image/jpeg")
    node.admin.set_grants("/lent", {"user:guest": "read"})
    request = node.with_key("guest", "/lent/picture.jpg", query="thumbnail=160")
    eventually(lambda: node.is_short(request), what="a short read")
    node.admin.set_grants("/lent", {"user:guest": None})
    assert node.send(request).status == 404


def test_a_response_that_needs_memory_is_declined(node):
    node.alice.write("/pub/one-chunk", bytes(256 * 1024))
    eventually(lambda: node.is_short(node.with_key("alice", "/pub/one-chunk")), what="a short read")
    assert not node.is_short(node.with_key("alice", "/pub/one-chunk", {"Range": "bytes=0-9,10-"}))


def test_a_signed_url_cannot_bring_in_an_option(node):
    url = node.presigners["alice"].generate_presigned_url(
        "get_object", {"Bucket": "pub", "Key": "inline.txt", "ExpectedBucketOwner": "somebody"}
    )
    signed = node.signed("alice", "/pub/inline.txt", query="x-amz-expected-bucket-owner=somebody")
    for request in (Request(target_of(url), {}, is_s3=True), signed):
        eventually(lambda: node.is_short(node.signed("alice", "/pub/inline.txt")), what="a short read")
        assert node.send(request).status == 403


@pytest.mark.parametrize("size", [900, 30_000], ids=["inline", "blob"])
def test_damaged_content_is_not_sent(node, size):
    path, content = f"/pub/damaged-{size}", random.Random(size).randbytes(size)
    node.alice.write(path, content)
    request = node.with_key("alice", path)
    eventually(lambda: node.is_short(request), what="a short read")
    if size > 16 * 1024:
        flip(node.daemon.blob_of(content), 5)
    else:
        with closing(sqlite3.connect(node.daemon.database)) as database, database:
            database.execute("UPDATE contents SET data = ? WHERE data = ?", (content[::-1], content))
    node.send(node.with_key("alice", "/pub/empty"))  # renews the cache of credentials
    assert node.send(request).status == 503
    assert any(
        event.get("event") == "blob_checksum_mismatch" and event["path"] == path for event in node.daemon.events()
    )


def test_pipelined_and_half_closed_requests_are_answered_in_order(node):
    paths = ["/pub/inline.txt", "/pub/missing", "/pub/medium.bin", "/pub/large.bin", "/pub/blob.bin"] * 3
    with http.Wire(node.daemon.address) as wire:
        for request in (node.with_key("alice", path) for path in paths):
            wire.send_request("GET", request.target, request.headers)
        wire.half_close()
        answers = [wire.read_answer() for _ in paths]
        assert wire.ends()
    assert [each.body if each.status == 200 else None for each in answers] == list(map(FILES.get, paths))


def test_a_guessed_root_password_is_refused(start_daemon):
    password = "the-password-of-the-root-user"
    settings = {
        "auth": {"root_user": "operator", "root_password": password},
        "limits": {"auth_failures": 1},
        "server": {"trusted_proxies": ["127.0.0.1"]},
    }
    daemon = start_daemon(settings)

    def status(key, address):
        with closing(http.Client(daemon.address, key)) as client:
            return client.request("GET", "/v1/files/a", headers={"X-Forwarded-For": address}).status

    daemon.client().request("PUT", "/v1/files/a", b"a")
    assert [status("wrong", "192.0.2.1") for _ in range(2)] == [401, 429]
    assert [status(password, address) for address in ("192.0.2.2", "192.0.2.1") * 2] == [200, 429] * 2
