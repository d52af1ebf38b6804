"""tus with tokens: on one node, through another node, and on nodes without a disk."""

import time
from contextlib import closing
from email.utils import parsedate_to_datetime

import pytest

from tests.acceptance.tokens.conftest import SETTINGS, App
from tests.support.cluster import running_cluster
from tests.support.diskless import RecordedBucket
from tests.support.s3_api import new_bucket, s3_client, s3_settings
from tests.support.tokens import Holder, key_id, signing_key
from tests.support.tus import UPLOADS, add, begun, create, look, offset_of


@pytest.fixture(scope="module", params=["workers", "forwarded", "diskless"])
def nodes(request, tmp_path_factory, needs_postgres, needs_moto):
    """The node that begins an upload, and the one that continues it."""
    if request.param == "workers":
        yield [request.getfixturevalue("token_daemon")] * 2
        return
    with closing(RecordedBucket()) as bucket:
        settings = SETTINGS | (bucket.settings() if request.param == "diskless" else {})
        with running_cluster(tmp_path_factory.mktemp("nodes"), "postgres", settings=settings, nodes=2) as cluster:
            yield cluster.nodes


@pytest.fixture
def app(nodes):
    app = App(nodes[0], in_url=True)
    app.new, app.other_node = app.eve + "new", nodes[1]
    yield app
    app.owner.close()


def test_an_upload_resumes_with_a_renewed_token(app):
    first = app.holder("create")
    url = begun(first, 6, directory=app.eve, filename="new")
    assert url.startswith(f"{first.prefix}{UPLOADS}/")
    expires = parsedate_to_datetime(add(first, url, 0, b"abc")["Upload-Expires"]).timestamp()
    assert expires - time.time() == pytest.approx(86_400, abs=600)
    expired = app.holder(exp=1, via=app.other_node)
    assert look(expired, url).status == 423
    assert add(expired, url, 3, b"def").refused(423, "TOKEN_EXPIRED")
    assert create(expired, 6, path=app.new).refused(401, "TOKEN_EXPIRED")
    renewed = Holder(app.other_node, app.holder("create", path=app.new, max_size=6).token)
    url = url.replace(first.prefix, expired.prefix)
    assert offset_of(renewed, url) == 3
    assert add(renewed, url, 3, b"def")["X-CallFS-Path"] == app.new
    assert offset_of(renewed, url) == 6
    assert app.owner.content(app.new) == b"abcdef"


def test_other_tokens_do_not_find_an_upload(app):
    fields = {"path": app.new, "filetype": "text/plain", "overwrite": "true"}
    eve, via = app.holder(), app.other_node
    url, of_back_end = begun(eve, 3, **fields), begun(Holder(app.daemon, app.key), 3, **fields)
    claims = [{"sub": "bob"}, {"sub": None}, {"path": app.bob}, {"max_size": 2}, {"types": ["image/*"]}]
    limits = [{"level": "read"}, {"level": "append"}, {"path": app.bob}]
    keys = [signing_key(app.owner, **each) for each in limits] + [signing_key(app.daemon.client("carol"))]
    others = [app.holder(via=via, **each) for each in claims] + [app.holder(via=via, key=each) for each in keys]
    others += [app.holder(op, via=via) for op in ("read", "create", "replace")]

    def statuses(holder, url):
        return {
            each.status for each in (look(holder, url), add(holder, url, 0, b"bad"), holder.request("DELETE", url))
        }

    assert [statuses(each, url) for each in others] == [{404}] * len(others)
    assert statuses(eve, of_back_end) == statuses(app.holder(sub=None, via=via), of_back_end) == {404}
    assert add(eve, url, 0, b"abc").status == 204
    assert [statuses(each, url) for each in others] == [{404}] * len(others)


def test_an_oversized_upload_leaves_no_file(app):
    eve, elsewhere = app.holder(), app.holder(via=app.other_node, max_size=5000)
    assert (
        create(eve, 1001, path=app.new).status == create(eve, None, None, bytes(1001), path=app.new).status == 413
    )
    url = begun(eve, None, path=app.new)
    assert add(elsewhere, url, 0, b"", {"Upload-Length": "1001"}).status == 413
    assert add(elsewhere, url, 0, iter([bytes(600)] * 2)).status == 413
    assert not app.owner.exists(app.new)


def test_the_operations_hold_when_an_upload_ends(app):
    creator, replacer = app.holder("create"), app.holder("replace")
    assert create(creator, 1, path=app.own, overwrite="true").status == 412
    assert create(replacer, 1, path=app.new, overwrite="true").status == 412
    creation = begun(creator, 1, path=app.new, overwrite="true")
    replacement = begun(replacer, 1, path=app.own, overwrite="true")
    assert app.owner.patch(app.own, destination=app.new).status == 200
    assert add(app.holder("create", via=app.other_node), creation, 0, b"x").status == 412
    assert add(app.holder("replace", via=app.other_node), replacement, 0, b"x").status == 412
    assert (app.owner.names(app.eve), app.owner.content(app.new)) == (["new"], b"eve's")


def test_revocation_ends_an_upload(app):
    url = begun(app.holder(), 1, path=app.new)
    assert app.owner.request("DELETE", f"/v1/keys/{key_id(app.key)}").status == 204
    assert add(app.holder(via=app.other_node), url, 0, b"x").status == 401


@pytest.mark.parametrize("level", ["append", "write"])
def test_an_upload_continues_under_another_key(app, level):
    old_key, new_key, reader = (signing_key(app.owner, level=each) for each in (level, level, "read"))
    old, new = app.holder("create", key=old_key), app.holder("create", key=new_key, via=app.other_node)
    url, without_sub = begun(old, 9, path=app.new), begun(app.holder(key=old_key, sub=None), 1, path=app.new)
    assert add(old, url, 0, b"abc").status == add(new, url, 3, b"def").status == 204
    assert app.owner.request("DELETE", f"/v1/keys/{key_id(old_key)}").status == 204
    assert look(app.holder(key=new_key, sub=None), without_sub).status == 404
    assert look(app.holder(key=reader), url).status == 404
    assert offset_of(new, url) == 6
    assert add(new, url, 6, b"ghi").status == 204
    assert (offset_of(new, url), app.owner.content(app.new)) == (9, b"abcdefghi")


def test_a_finished_upload_ends_with_its_content(app):
    eve, elsewhere = app.holder(), app.holder(via=app.other_node)
    changes = (
        lambda: app.owner.put(app.new, b"B"),
        lambda: app.owner.delete(app.new),
        lambda: app.owner.patch(app.new, destination=app.new + "2"),
    )
    for change in changes:
        url = begun(eve, 1, path=app.new, overwrite="true")
        assert add(eve, url, 0, b"A").status == 204
        assert app.owner.patch(app.new, content_type="text/plain").status == 200
        assert (offset_of(elsewhere, url), add(elsewhere, url, 1, b"").status) == (1, 204)
        assert change().status < 300
        assert look(elsewhere, url).status == add(elsewhere, url, 1, b"").status == 404


def limit_bytes(app, size):
    order = b'{"quota": {"bytes": %d}}' % size
    assert app.daemon.client("carol").request("PATCH", "/v1/policy" + app.eve, order).status == 200


def test_an_upload_takes_the_place_of_an_earlier_one_of_its_path(app):
    limit_bytes(app, 500)
    eve = app.holder()
    left = begun(eve, 315, path=app.new)
    assert add(eve, left, 0, bytes(300)).status == 204
    refused = [
        create(eve, 315, path=app.new + "2"),
        create(eve, 501, path=app.new),
        create(app.holder(sub="bob"), 315, path=app.new),
    ]
    assert ([each.status for each in refused], offset_of(eve, left)) == ([507] * 3, 300)
    again = begun(app.holder(max_size=315), 315, path=app.new)
    assert look(eve, left).status == 404
    assert add(eve, again, 0, bytes(315)).status == 204


@pytest.mark.parametrize("is_stored", [False, True])
def test_a_superseded_upload_makes_way_for_other_files(app, is_stored):
    limit_bytes(app, 700)
    eve = app.holder()
    left, again = (begun(eve, 315, path=app.new) for _ in range(2))
    assert add(eve, again, 0, bytes(315 if is_stored else 1)).status == 204
    assert offset_of(eve, left) == 0
    assert create(eve, 315, path=app.new + "2").status == 201
    assert (look(eve, left).status, look(eve, again).status) == (404, 200)


def test_each_sub_has_its_own_limit(app):
    busy = app.holder(sub="busy")
    urls = [begun(busy, 1, path=f"{app.new}{number}") for number in range(100)]
    assert create(busy, 1, path=app.new).refused(429, "RATE_LIMITED")
    assert create(app.holder(), 1, path=app.new).status == create(app.owner, 1, path=app.new).status == 201
    assert add(app.holder(sub="busy", via=app.other_node), urls[0], 0, b"x").status == 204
    assert [create(busy, 1, path=app.new).status for _ in range(2)] == [201, 429]


def test_a_token_cannot_abort_a_multipart_upload(start_daemon):
    app = App(start_daemon(s3_settings(SETTINGS)))
    s3 = s3_client(app.daemon)
    url = f"{UPLOADS}/{s3.create_multipart_upload(Bucket=new_bucket(s3), Key='k')['UploadId']}"
    key = signing_key(app.owner)
    assert app.holder(key=key).request("DELETE", url).status == 404
    assert Holder(app.daemon, key).request("DELETE", url).status == 204
