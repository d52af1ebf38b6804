"""
Three small nodes at twice their capacity.

Every request succeeds or is refused in time, stock clients end with the right files or a "busy" error, no
acknowledged write is undone, and the status recovers by itself.
"""

import contextlib
import itertools
import os
import random
import shutil
import subprocess
import threading
import time
from collections import Counter
from dataclasses import replace
from functools import partial

import pytest
from boto3.exceptions import S3UploadFailedError
from botocore.exceptions import ClientError

from tests.acceptance.test_metrics import value
from tests.acceptance.test_status import get
from tests.support.alongside import Alongside
from tests.support.cluster import instance_of
from tests.support.daemon import callfs
from tests.support.http import Client, file_target
from tests.support.raftcluster import RaftCluster
from tests.support.s3_api import s3_client, s3_endpoint, s3_settings
from tests.support.stopwatch import seconds_since
from tests.support.tokens import sign, signing_key
from tests.support.waiting import eventually, pace

pytestmark = pytest.mark.tools

KIB, MIB = 1 << 10, 1 << 20
CAPACITY = 56
"""The number of ordinary transfers of customers that a node with 256 MiB admits."""
VIEWERS = 8
"""The number of downloads per node. They come on top, because a paused one gives up its turn."""
UPLOAD_BYTES = 300 * KIB
ABANDON_SECONDS = 2.0
"""Well over the second after which a close drops a waiting request."""
LATENESS_SECONDS = 5.0
"""How long after ``limits.queue_timeout`` a response may arrive."""
VIDEO = random.Random(0).randbytes(6 * MIB)


def content_of(label, size):
    return random.Random(label).randbytes(size)


def is_busy(answer):
    """Return whether a response is a 503, which must then be a proper refusal."""
    if answer.status == 503:
        assert b"busy" in answer.body, answer.body
        assert int(answer["Retry-After"]) > 0
    return answer.status == 503


class Load:
    """
    The clients of a cluster. Each public method is one request, or one run of a program.

    :ivar acknowledged: by path, the label and size of the last acknowledged content, or ``None`` after a deletion.
    :ivar outcomes: how often each kind of client has had each result.
    :ivar faults: the exceptions that have ended a client.
    """

    def __init__(self, nodes, queue_seconds, directory):
        self.acknowledged, self.outcomes, self.faults = {}, Counter(), []
        self._nodes, self._queue_seconds, self._directory = nodes, queue_seconds, directory
        self._numbers = itertools.count()
        self._lock = threading.Lock()
        self._s3 = {node: s3_client(node, "bob", retries={"mode": "legacy"}, read_timeout=60) for node in nodes}
        self._s3[nodes[0]].create_bucket(Bucket="tools")
        with contextlib.closing(nodes[0].client()) as alice:
            alice.stored("/app/video", VIDEO)
            self._key = signing_key(alice, path="/app")

    def works(self):
        """Return the threads' functions, for :class:`Alongside`."""
        steps = []
        for node in self._nodes:
            name = instance_of(node)
            steps += [(partial(self.upload, node, f"/app/{name}-{each}"), 0.1) for each in range(2 * CAPACITY)]
            steps += [(partial(self.watch, node), 0.1)] * VIEWERS
            steps += [(partial(self.abandon, node), 0.1)] * 2
            steps.append((partial(self.probe, node), 0.5))
        steps += [(tool, self._queue_seconds / 4) for tool in (self.boto3, self.rclone, self.put)]
        return [partial(self._repeat, *each) for each in steps]

    def _repeat(self, step, pause_seconds, ending):
        try:
            while not ending.wait(pause_seconds):
                outcome = step(next(self._numbers), ending)
                with self._lock:
                    self.outcomes[getattr(step, "func", step).__name__, outcome] += 1
        except Exception as fault:
            self.faults.append(fault)
            raise

    def _customer(self, node, number):
        """Return the client of a new customer. With only one transfer, its wait ends within the timeout."""
        token = sign(self._key, "/app/", sub=f"customer-{number}", max_size=MIB)
        return Client(node.address, token, timeout_seconds=self._queue_seconds + 60)

    def _first_head(self, wire):
        began = time.monotonic()
        head = wire.read_head()
        assert seconds_since(began) < self._queue_seconds + LATENESS_SECONDS, f"a late {head.status}"
        return head

    def _hold_seconds(self, number):
        """Return how long a slow transfer takes. On average, those that wait for it are refused."""
        return self._queue_seconds * random.Random(number).uniform(0.5, 2.5)

    def upload(self, node, path, number, ending):
        """Upload a file slowly."""
        customer, content = self._customer(node, number), content_of(number, UPLOAD_BYTES)
        with customer.connect() as wire:
            headers = {"Content-Length": str(len(content)), "Expect": "100-continue"}
            wire.send_request("PUT", file_target(path), customer.authorization() | headers)
            if (head := self._first_head(wire)).status != 100:
                assert is_busy(with_body(wire, head)), head
                return "busy"
            pieces = round(self._hold_seconds(number)) + 1
            for piece in range(pieces):
                ending.wait(bool(piece))
                wire.send(content[piece * len(content) // pieces : (piece + 1) * len(content) // pieces])
            answer = wire.read_answer()
        assert answer.status in (200, 201), answer
        self.acknowledged[path] = number, UPLOAD_BYTES
        return "done"

    def watch(self, node, number, ending):
        """Begin a download and pause. Then finish it, or leave."""
        customer = self._customer(node, number)
        with customer.connect(receive_buffer_bytes=64 * KIB) as wire:
            wire.send_request("GET", file_target("/app/video"), customer.authorization())
            if (head := self._first_head(wire)).status != 200:
                assert is_busy(with_body(wire, head)), head
                return "busy"
            assert wire.read_exactly(64 * KIB) == VIDEO[: 64 * KIB]
            ending.wait(self._hold_seconds(number) / 3)  # less than server.write_timeout
            if number % 2:
                return "left"
            is_intact = wire.read_exactly(len(VIDEO) - 64 * KIB) == VIDEO[64 * KIB :]
        assert is_intact
        return "done"

    def abandon(self, node, number, _ending):
        """Give up an upload that has to wait. Then replace or delete its file through another node."""
        path, customer = f"/app/abandoned-{number}", self._customer(node, number)
        other = self._nodes[self._nodes.index(node) - 1]
        with contextlib.closing(other.client()) as alice:
            alice.stored(path, b"first")
            with customer.connect() as wire:
                headers = {"Content-Length": str(UPLOAD_BYTES), "Expect": "100-continue"}
                wire.send_request("PUT", file_target(path), customer.authorization() | headers)
                wire.send(bytes(UPLOAD_BYTES))  # the kernel takes all of it
                # An upload that was admitted may finish after a close, so its client waits for the result.
                is_answered = wire.readable(ABANDON_SECONDS)
                if is_answered:
                    answer = wire.read_answer()
                    assert is_busy(answer) or answer.status == 200, answer
            if number % 2:
                assert alice.delete(path).status == 204
                self.acknowledged[path] = None
            else:
                assert alice.put(path, content_of(number, 100)).status == 200
                self.acknowledged[path] = number, 100
        return "answered" if is_answered else "superseded"

    def probe(self, node, _number, _ending):
        """Check the node as a load balancer does."""
        for target in ("/health", "/health/ready"):
            with contextlib.closing(node.client(None)) as client:
                answer = client.request("GET", target)
            assert answer.status == 200, answer
        return "done"

    def _with_tool(self, name, number, upload):
        """Upload a file of two parts. ``upload`` takes a node and a local path, and returns its error, if any."""
        source = self._directory / name
        source.write_bytes(content_of(number, 9 * MIB))
        if error := upload(self._nodes[number % len(self._nodes)], source):
            assert "busy" in error or "SlowDown" in error, error
            return "busy"
        self.acknowledged[f"/tools/{name}"] = number, 9 * MIB
        return "done"

    def boto3(self, number, _ending):
        """Upload with boto3's default retries, and download the file again."""

        def upload(node, source):
            try:
                self._s3[node].upload_file(source, "tools", source.name)
            except S3UploadFailedError as error:
                return str(error)
            try:
                is_intact = (
                    self._s3[node].get_object(Bucket="tools", Key=source.name)["Body"].read() == source.read_bytes()
                )
                assert is_intact
            except ClientError as error:
                if error.response["Error"]["Code"] != "SlowDown":
                    raise
            return None

        return self._with_tool("boto3", number, upload)

    def rclone(self, number, _ending):
        """Upload with rclone's defaults, through the S3 API."""

        def upload(node, source):
            remote = {"TYPE": "s3", "PROVIDER": "Other", "ENDPOINT": s3_endpoint(node)}
            remote |= {"ACCESS_KEY_ID": "bob", "SECRET_ACCESS_KEY": node.keys["bob"]}
            environment = {f"RCLONE_CONFIG_FILES_{name}": each for name, each in remote.items()}
            environment |= {"HOME": str(self._directory), "PATH": os.environ["PATH"]}
            environment["AWS_EC2_METADATA_DISABLED"] = "true"
            command = ["rclone", "copyto", source, f"files:tools/{source.name}"]
            done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
            return done.returncode and f"status {done.returncode}: {done.stderr}"

        return self._with_tool("rclone", number, upload)

    def put(self, number, _ending):
        """Upload with ``callfs put``."""

        def upload(node, source):
            login = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys["bob"]}
            login["XDG_CONFIG_HOME"] = login["XDG_STATE_HOME"] = login["XDG_CACHE_HOME"] = str(self._directory)
            arguments = ("put", str(source), f"/tools/{source.name}")
            done = callfs(*arguments, environment=login, timeout_seconds=600)
            return done.returncode and f"status {done.returncode}: {done.stderr.splitlines()[-1:]}"

        return self._with_tool("put", number, upload)

    def undone_writes(self):
        """Return the paths that do not have what was last acknowledged."""
        undone = []
        with contextlib.closing(self._nodes[0].client("carol")) as admin:
            for path, expected in self.acknowledged.items():
                answer = admin.get(path)
                if answer.status != (200 if expected else 404) or (
                    expected and answer.body != content_of(*expected)
                ):
                    undone.append((path, answer.status, len(answer.body)))
        return undone


def with_body(wire, head):
    return replace(head, body=wire.read_body(head))


def problems(node):
    """Return the code and the node of each finding that needs action."""
    return {(each["code"], each["node"]) for each in get(node, "/v1/status")["findings"] if each["needs_action"]}


@pytest.fixture
def cluster(tmp_path, request):
    with contextlib.closing(RaftCluster(tmp_path)) as cluster:
        request.node.daemons = cluster.nodes
        yield cluster


@pytest.mark.parametrize(
    ("queue_seconds", "load_seconds"),
    [
        pytest.param(3, 10, id="short", marks=pytest.mark.timeout(240)),
        pytest.param(20, 600, id="ten_minutes", marks=[pytest.mark.full, pytest.mark.timeout(1500)]),
    ],
)
def test_twice_the_capacity(cluster, tmp_path, queue_seconds, load_seconds):
    assert shutil.which("rclone"), "rclone is missing: install it with 'make servers'"
    nodes = cluster.nodes
    for node in nodes:
        node.write_config(s3_settings({"limits": {"memory": "256MiB", "queue_timeout": queue_seconds}}, node.host))
    cluster.start()
    load = Load(nodes, queue_seconds, tmp_path)
    eventually(lambda: not any(map(problems, nodes)), within_seconds=60, what="a calm cluster")
    overloaded = {("overloaded", instance_of(node)) for node in nodes}
    wanted = {("upload", "busy"), ("upload", "done"), ("abandon", "superseded")}

    def has_shown_everything():
        outcomes = set(load.outcomes.copy())
        has_all_tools = {"boto3", "rclone", "put"} <= {name for name, _ in outcomes}
        return has_all_tools and wanted <= outcomes and all(problems(node) >= overloaded for node in nodes)

    with Alongside(load.works(), end_seconds=120):
        until = time.monotonic() + load_seconds
        while time.monotonic() < until and not load.faults:
            pace(1)  # the duration of the load is what is tested
        eventually(lambda: load.faults or has_shown_everything(), within_seconds=90, what="every kind of result")
    print(*(f"{name} {outcome}: {count}" for (name, outcome), count in sorted(load.outcomes.items())), sep="\n")

    def is_idle(node):
        return value(node, "callfs_queue_waiting_requests") == value(node, "callfs_open_uploads") == 0

    eventually(lambda: all(map(is_idle, nodes)), what="the end of all transfers")
    assert load.undone_writes() == []
    eventually(lambda: not any(map(problems, nodes)), within_seconds=2 * queue_seconds + 30, what="a calm status")
    for node in nodes:
        assert [event for event in node.events() if event["level"] in ("error", "critical")] == []
