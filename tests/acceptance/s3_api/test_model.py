"""Random S3 operations on all four stores agree with a model, whichever node receives them."""

import hashlib
import random
from contextlib import ExitStack
from functools import partial

import pytest
from botocore.exceptions import ClientError

from tests.support.cluster import Cluster, at_once, metadata_server
from tests.support.daemon import Daemon
from tests.support.raftcluster import RaftCluster
from tests.support.s3_api import new_bucket, s3_client, s3_settings
from tests.support.waiting import eventually
from tests.tiers import sized

pytestmark = pytest.mark.slow

NAMES = ("a", "a-b", "a.b", "a0", "\u00e9 +")
MARKER = None


@pytest.fixture(scope="module", params=["sqlite", "postgres", "redis", "raft"])
def nodes(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp(request.param)
    with ExitStack() as stack:
        if request.param == "sqlite":
            daemon = Daemon(folder, s3_settings({"server": {"workers": 2}}))
            stack.callback(daemon.close)
            daemon.start()
            found = [daemon, daemon]
        else:
            if request.param == "raft":
                cluster = RaftCluster(folder, None, 3)
            else:
                server = metadata_server(request.param)
                stack.callback(server.close)
                server.start()
                cluster = Cluster(folder, server, None, 2)
            stack.callback(cluster.close)
            for node in cluster.nodes:
                node.write_config(s3_settings(host=node.host))
            cluster.start()
            found = cluster.nodes
        for node in found:
            eventually(lambda node=node: outcome(s3_client(node).list_buckets) != "ServiceUnavailable", what="S3")
        yield found


def outcome(operation, **arguments):
    """Return the response of a call, or its error code."""
    try:
        return operation(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]


class Model:
    """
    A bucket as a dictionary.

    :ivar stacks: the versions of each key, oldest first, as pairs of an ID and the content or ``MARKER``.
    """

    def __init__(self, clients, rng, is_versioned):
        self.clients, self.rng, self.is_versioned = clients, rng, is_versioned
        self.bucket = new_bucket(clients[0])
        self.stacks = {}
        self.status = None

    def call(self, name, **arguments):
        return outcome(getattr(self.rng.choice(self.clients), name), Bucket=self.bucket, **arguments)

    def key(self):
        names = self.rng.choices(NAMES, k=self.rng.choice((1, 2, 2, 3)))
        if self.stacks and self.rng.random() < 0.5:
            return self.rng.choice(sorted(self.stacks))
        # A version cannot be promoted where a directory has taken its name, so those keys never collide.
        return "/".join(names) + ("!" if self.is_versioned else "/" * (self.rng.random() < 0.2))

    def current(self):
        return {key: stack[-1][1] for key, stack in sorted(self.stacks.items()) if stack[-1][1] is not MARKER}

    def push(self, key, response, content):
        version = response["VersionId"] if self.status == "Enabled" else "null"
        self.stacks[key] = [each for each in self.stacks.get(key, ()) if each[0] != version] + [(version, content)]

    def write(self, key, content, send):
        current, conditions = self.current(), self.rng.choice(({}, {}, {"IfNoneMatch": "*"}))
        response = send(Key=key, **conditions)
        if any(key.startswith(other + "/") and not other.endswith("/") for other in current):
            assert response == "ObjectParentIsFile"
        elif any(other.startswith(key + "/") for other in current):
            assert response == "ExistingObjectIsDirectory"
        elif conditions and key in current:
            assert response == "PreconditionFailed"
        else:
            assert isinstance(response, dict), (key, response)
            self.push(key, response, content)

    def put(self):
        key = self.key()
        content = b"" if key.endswith("/") else self.rng.randbytes(self.rng.choice((0, 10, 70_000, 10, 300_000)))
        self.write(key, content, partial(self.call, "put_object", Body=content))

    def put_in_parts(self):
        key, content = self.key().rstrip("/"), self.rng.randbytes(20)

        def send(**arguments):
            upload = self.call("create_multipart_upload", Key=key)
            if isinstance(upload, str):
                return upload
            name = {"Key": key, "UploadId": upload["UploadId"]}
            part = self.call("upload_part", **name, PartNumber=3, Body=content)
            parts = {"Parts": [{"PartNumber": 3, "ETag": part["ETag"]}]}
            return self.call("complete_multipart_upload", **name | arguments, MultipartUpload=parts)

        self.write(key, content, send)

    def copy(self):
        source, key = self.key(), self.key().rstrip("/")
        send = partial(self.call, "copy_object", CopySource={"Bucket": self.bucket, "Key": source})
        if source not in self.current():
            assert send(Key=key) == "NoSuchKey"
        elif source != key:
            self.write(key, self.current()[source], send)

    def deleted(self, key, marker_id):
        if self.status is None:
            self.stacks.pop(key, None)
        else:
            self.push(key, {"VersionId": marker_id}, MARKER)

    def delete(self):
        key = self.key()
        self.deleted(key, self.call("delete_object", Key=key).get("VersionId"))

    def delete_several(self):
        keys = sorted({self.key() for _ in range(3)})
        response = self.call("delete_objects", Delete={"Objects": [{"Key": key} for key in keys]})
        assert [each["Key"] for each in response["Deleted"]] == keys
        for each in response["Deleted"]:
            self.deleted(each["Key"], each.get("DeleteMarkerVersionId"))

    def get(self):
        key = self.key()
        response = self.call("get_object", Key=key)
        if key in self.current():
            assert response["Body"].read() == self.current()[key]
            assert "-" in response["ETag"] or hashlib.md5(self.current()[key]).hexdigest() in response["ETag"]
        else:
            assert response == "NoSuchKey"

    def list(self):
        key = self.key()
        prefix, delimiter = key[: self.rng.randrange(4)], self.rng.choice(("", "/", "/", "a", "."))
        expected = set()
        for key in self.current():
            if key.startswith(prefix):
                rest = key[len(prefix) :]
                expected.add(prefix + "".join(rest.partition(delimiter)[:2] if delimiter else rest))
        found, paging = [], {}
        while paging is not None:
            page = self.call("list_objects_v2", Prefix=prefix, Delimiter=delimiter, MaxKeys=4, **paging)
            names = [each["Key"] for each in page.get("Contents", ())]
            found += sorted(names + [each["Prefix"] for each in page.get("CommonPrefixes", ())])
            paging = {"ContinuationToken": page["NextContinuationToken"]} if page["IsTruncated"] else None
        assert found == sorted(expected)

    def switch_versioning(self):
        self.status = self.rng.choice(("Enabled", "Enabled", "Suspended"))
        assert isinstance(self.call("put_bucket_versioning", VersioningConfiguration={"Status": self.status}), dict)

    def delete_version(self):
        key = self.key()
        if key in self.stacks:
            version, content = self.stacks[key].pop(self.rng.randrange(len(self.stacks[key])))
            if content is not MARKER:
                assert self.call("get_object", Key=key, VersionId=version)["Body"].read() == content
            response = self.call("delete_object", Key=key, VersionId=version)
            assert response.get("DeleteMarker", False) == (content is MARKER)
            if not self.stacks[key]:
                del self.stacks[key]

    def list_versions(self):
        paginator = self.rng.choice(self.clients).get_paginator("list_object_versions")
        pages = list(paginator.paginate(Bucket=self.bucket, PaginationConfig={"PageSize": 7}))
        for kind in ("Versions", "DeleteMarkers"):
            found = [(each["Key"], each["VersionId"], each["IsLatest"]) for p in pages for each in p.get(kind, ())]
            assert found == [
                (key, version, position == 0)
                for key, stack in sorted(self.stacks.items())
                for position, (version, content) in enumerate(reversed(stack))
                if (content is MARKER) == (kind == "DeleteMarkers")
            ]

    def run(self, steps):
        actions = [
            *[self.put] * 4,
            self.put_in_parts,
            self.copy,
            self.delete,
            self.delete_several,
            self.get,
            self.list,
        ]
        if self.is_versioned:
            actions += [self.switch_versioning, self.delete_version, self.delete_version, self.list_versions]
        for _ in range(steps):
            self.rng.choice(actions)()
        self.list_versions()
        objects = [{"Key": key, "VersionId": each[0]} for key, stack in self.stacks.items() for each in stack]
        assert not objects or "Errors" not in self.call("delete_objects", Delete={"Objects": objects})
        assert isinstance(self.call("delete_bucket"), dict)


@pytest.mark.full_if(nodes=["postgres", "redis", "raft"], is_versioned=False)
@pytest.mark.parametrize("is_versioned", [False, True], ids=["plain", "versioned"])
@pytest.mark.full_if(nodes=["redis", "raft"])
@pytest.mark.parametrize("seed", range(sized(1, 10)))
def test_random_operations(nodes, is_versioned, seed):
    clients = [s3_client(node) for node in nodes]
    Model(clients, random.Random(seed), is_versioned).run(sized(120, 400))


def test_the_last_deletes_race_a_write(nodes):
    first, second = s3_client(nodes[0]), s3_client(nodes[1])
    name = {"Bucket": new_bucket(first)}
    for number in range(sized(10, 100)):
        for key in ("a/b/1", "a/b/2"):
            first.put_object(**name, Key=key)
        written = ["a/b/3"] * (number % 2)
        at_once(
            [
                partial(first.delete_object, **name, Key="a/b/1"),
                partial(second.delete_object, **name, Key="a/b/2"),
                *(partial(second.put_object, **name, Key=key) for key in written),
            ]
        )
        assert [each["Key"] for each in first.list_objects_v2(**name).get("Contents", ())] == written
        first.delete_object(**name, Key="a/b/3")


def test_one_of_several_exclusive_writes_wins(nodes):
    clients = [s3_client(node) for node in nodes * 2]
    name = {"Bucket": new_bucket(clients[0]), "Key": "d/lock"}
    for number in range(sized(6, 60)):
        if number == 3:
            clients[0].put_bucket_versioning(Bucket=name["Bucket"], VersioningConfiguration={"Status": "Enabled"})
        results = at_once([partial(outcome, each.put_object, **name, IfNoneMatch="*") for each in clients])
        assert results.count("PreconditionFailed") == len(clients) - 1
        clients[0].delete_object(**name)
