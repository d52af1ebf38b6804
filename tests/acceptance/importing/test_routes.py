"""The checks of ``/v1/internal/import``, which the command never fails by itself."""

import hashlib
import os
from contextlib import closing

import msgspec
import pytest
from msgspec.structs import replace

from callfs.client.bodies import body_of
from callfs.client.connections import ConnectionPool, Request
from callfs.fs.imports.operations import MakeDirectory, Outcome, Store
from callfs.ids import new_blob_id

DIGEST = hashlib.sha256(b"data").digest()


def post(node, route, body, key=None):
    headers = {"Authorization": f"Bearer {key or node.internal_secret}"}
    data = body if isinstance(body, bytes) else msgspec.msgpack.encode(body)
    with closing(ConnectionPool(node.origin, headers, 30)) as pool:
        response = pool.send(Request(method="POST", target=f"/v1/internal/import/{route}", body=body_of(data)))
        return response.status, response.read()


def statuses(node, *operations):
    outcomes = msgspec.msgpack.decode(post(node, "batch", operations)[1], type=list[Outcome])
    return [200 if outcome.rejection is None else outcome.rejection.status for outcome in outcomes]


def store(path, **changes):
    return replace(Store(path, "alice", None, None, None, None, None, None, None, 4, DIGEST), **changes)


@pytest.mark.parametrize("route", ["inspect", "batch", "file", "staging"])
def test_an_api_key_is_not_enough(node, route):
    assert post(node, route, [], node.keys["carol"])[0] in (401, 403)


@pytest.mark.parametrize("path", ["/\x01history/x", "/a/../b", "relative"])
def test_paths_must_be_canonical(node, path):
    assert post(node, "inspect", [path])[0] == post(node, "batch", [store(path, data=b"data")])[0] == 400


@pytest.mark.parametrize("route", ["inspect", "batch", "file"])
def test_malformed_bodies(node, route):
    assert {post(node, route, body)[0] for body in (b"", b"\xff" * 9, ["/"] * 5000)} == {400}


def test_content_is_verified(node, top):
    assert statuses(node, store(top, data=b"dada")) == [400]
    description = msgspec.msgpack.encode(store(top))
    head = len(description).to_bytes(4) + description
    for rest in (b"dada" + DIGEST, b"data", b"data" + DIGEST + b"more"):
        assert post(node, "file", head + rest)[0] == 400
    assert post(node, "file", head + b"data" + DIGEST)[0] == 200


def test_a_concurrent_write_is_not_replaced(node, admin, top):
    admin.write(top, b"by a user")
    assert statuses(node, store(top, data=b"data"), store(top, data=b"data", replaces='"stale"')) == [409, 412]


def test_a_directory_is_not_created_below_one_that_failed(node, admin, top):
    admin.write(top, b"a file")
    operations = [MakeDirectory(path, "alice", None) for path in (f"{top}/d", top, f"{top}2")]
    assert statuses(node, *operations) == [409, 409, 200]


def test_only_a_private_clone_with_the_right_content_is_adopted(node, admin, tmp_path, top):
    post(node, "staging", b"")
    (tmp_path / "outside").write_bytes(b"data")
    linked, symlinked, wrong, good, late, missing = (new_blob_id(1, os.urandom) for _ in range(6))
    os.link(tmp_path / "outside", node.root / "staging" / linked)
    (node.root / "staging" / symlinked).symlink_to(tmp_path / "outside")
    for name, content in ((wrong, b"dada"), (good, b"data"), (late, b"data"), ("../beside", b"data")):
        (node.root / "staging" / name).write_bytes(content)
    for clone in (linked, symlinked, wrong, missing, "../beside"):
        assert statuses(node, store(top, clone=clone)) == [400]
    assert statuses(node, store(top, clone=good)) == [200]
    assert statuses(node, store(top, clone=late)) == [412]
    assert admin.read(top) == b"data"
