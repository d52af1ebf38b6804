"""What a token can reach, and how its responses are cached, embedded and logged."""

import io
import json
import re
import time
from functools import partial

import pytest
from PIL import ExifTags, Image

from callfs.client import Client
from callfs.web import write_options
from callfs.web.routing import Access
from callfs.web.semantics.representation import STORED_HEADERS
from tests.acceptance.tokens.conftest import ORIGIN, SETTINGS, App
from tests.support import tus
from tests.support.cluster import at_once
from tests.support.http import file_target, saved_as
from tests.support.route_table import declared_routes
from tests.support.tokens import Holder, key_id, signing_key
from tests.support.waiting import eventually

ACCEPTING = {
    "/v1/files/{path}": ("GET", "HEAD", "PUT", "POST", "DELETE"),
    "/v1/directories/{path}": ("GET", "HEAD"),
    "/v1/uploads": ("POST",),
    "/v1/uploads/{id}": ("HEAD", "PATCH", "DELETE", "POST"),
}
HANDSHAKE = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "A" * 22 + "==",
}


def stored_picture(app, name, **headers):
    Image.new("RGB", (300, 200)).save(data := io.BytesIO(), "PNG")
    return app.owner.stored(app.eve + name, data.getvalue(), **{"Content-Type": "image/png", **headers})


def test_only_the_allow_list_accepts_tokens(app):
    """The key is an administrator's, so that only the token can be the reason for a refusal."""
    eve, checked = app.holder(key=signing_key(app.daemon.client("carol"))), 0
    for entry in declared_routes():
        if entry.access is Access.PUBLIC and not app.in_url:
            continue  # the header has no effect
        is_socket = "/ws/" in entry.pattern
        is_other = (
            is_socket
            or entry.pattern.startswith("/dav")
            or "PROPFIND" in entry.methods
            or (entry.access.is_internal and not app.in_url)
        )
        for method in set(entry.methods) - {"OPTIONS"}:
            places = [app.foreign, app.bob, app.top]
            if method not in ACCEPTING.get(entry.pattern, ()):
                places.append(app.own)
            elif "{path}" not in entry.pattern:
                continue  # see test_uploads.py
            for target in {re.sub(r"\{\w+\}", "0", entry.pattern.replace("/{path}", each)) for each in places}:
                answer = eve.request(method, target, None, HANDSHAKE if is_socket else {})
                assert answer.status == (401 if is_other else 403), (method, target, answer.body)
                checked += 1
    assert checked > 150


def test_each_operation_allows_only_itself(app):
    picture = stored_picture(app, "a.png")
    for op in ("read", "list", "create", "replace", "thumbnail", "delete"):
        eve = app.holder(op)
        reads = [
            eve.get(app.own),
            eve.head(app.own),
            eve.get(app.own, "download=true&v=2"),
        ]
        assert eve.get(picture, "thumbnail=320").status == (200 if op in ("read", "thumbnail") else 403)
        assert {each.status for each in reads} == {200 if op == "read" else 403}
        assert eve.get(app.own, headers={"If-None-Match": "*"}).status == (304 if op == "read" else 403)
        for directory in (app.eve, app.eve[:-1], app.owner.made(app.eve + op)):
            lists = [eve.get(directory), eve.head(directory), eve.directory(directory, recursive="true")]
            assert {each.status for each in lists} == {200 if op == "list" else 403}
        new = f"{app.eve}new/{op}"
        writes = [
            eve.put(new),
            eve.put(app.own),
            eve.post(new + "2"),
            eve.post(app.own),
            eve.put(app.own, headers={"If-Match": "*"}),
        ]
        expected = {"create": [201, 412, 201, 409, 412], "replace": [412, 200, 409, 409, 200]}
        assert [each.status for each in writes] == expected.get(op, [403] * 5)
        assert eve.delete(app.owner.stored(app.eve + "scratch")).status == (204 if op == "delete" else 403)
    assert app.owner.names(app.eve + "new") == ["create", "create2"]


def test_a_token_deletes_only_files_and_keeps_their_history(app):
    with Client(app.daemon.origin, app.daemon.keys["alice"]) as owner:
        owner.set_policy(app.top, history={"keep": 3600})
        eve, empty = app.holder("delete"), app.owner.made(app.eve + "empty")
        refused = [
            eve.delete(app.foreign),
            eve.delete(app.eve),
            eve.delete(empty),
            eve.delete(app.own, "permanent=true"),
            eve.delete(app.own, "recursive=true"),
            app.holder("delete", key=signing_key(app.owner, level="append")).delete(app.own),
        ]
        assert [each.status for each in refused] == [403] * len(refused)
        assert eve.delete(app.own, headers={"If-Match": '"stale"'}).status == 412
        assert app.owner.names(app.eve) == ["empty", "own.txt"]
        assert app.holder("delete", path=app.own).delete(app.own).status == 204
        assert eve.delete(app.own).status == 404
        assert [each.kind for each in owner.history(app.own)] == ["deleted"]


def test_a_thumbnail_token_never_reveals_the_original(app):
    exif = Image.Exif()
    exif[ExifTags.Base.Artist] = "a secret"
    Image.new("RGB", (20, 20)).save(data := io.BytesIO(), "JPEG", exif=exif, comment="a secret")
    named = {"Content-Type": "image/jpeg", "Content-Disposition": 'inline; filename="a secret.jpg"'}
    path = app.owner.stored(app.eve + "avatar", data.getvalue(), **named)
    original = app.owner.head(path)
    for eve in (app.holder("thumbnail"), app.holder("thumbnail", "list", "create")):
        for query in ("thumbnail=160", "thumbnail=1600&download=true", "thumbnail=square&format=webp"):
            answer = eve.get(path, query, {"Range": "bytes=0-", "If-None-Match": original["ETag"]})
            assert (answer.status, answer.get("Repr-Digest"), answer.get("X-CallFS-Size")) == (200, None, None)
            assert b"secret" not in answer.body + repr(answer.headers).encode()
        for query in ("", "download=true", "fit=square", "Thumbnail=160", "thumbnail=160&manifest=true"):
            for headers in ({}, {"Range": "bytes=0-"}, {"If-None-Match": "*"}):
                assert eve.get(path, query, headers).status == eve.head(path, query).status == 403
        assert eve.get(path, "thumbnail=").status == 400
        assert eve.get(app.own, "thumbnail=160").status == 415
        assert eve.get(app.foreign, "thumbnail=160").status == 403
    assert app.holder("thumbnail").get(app.eve + "missing").status == 403
    assert app.holder("list").get(path, "thumbnail=160").status == 403


def test_only_the_claim_names_a_download(app):
    path, chosen = stored_picture(app, "97b196b3"), "download=true&filename=invoice.exe"
    assert saved_as(app.holder().get(path, chosen)) == ("attachment", "97b196b3")
    eve = app.holder("read", filename="報告 1.png")
    assert saved_as(eve.get(path, chosen)) == saved_as(eve.head(path, chosen)) == ("attachment", "報告 1.png")
    assert saved_as(eve.get(path, "filename=invoice.exe")) == ("inline", "報告 1.png")
    assert saved_as(eve.get(path, f"thumbnail=160&{chosen}")) == ("attachment", "報告 1.jpg")
    stored_picture(app, "97b196b3", **{"Content-Disposition": "attachment; filename=stored.png"})
    assert saved_as(eve.get(path)) == ("attachment", "報告 1.png")
    assert saved_as(app.holder().get(path, chosen)) == ("attachment", "stored.png")


def test_a_token_for_one_file_creates_its_parents(app):
    path = f"{app.top}/new/2027/größe.txt"
    eve = app.holder(path=path)
    assert [eve.put(path + rest).status for rest in ("2", "/below")] == [403, 403]
    answer = eve.put(
        path, b"text", headers={"Cache-Control": "no-cache", "X-CallFS-Set-MTime": "2020-01-01T00:00:00Z"}
    )
    assert (answer.status, answer.json(), answer["Location"]) == (
        201,
        {"path": path},
        eve.prefix + file_target(path),
    )
    assert eve.get(path)["X-CallFS-MTime"].startswith("2020")
    assert eve.put(path, query="overwrite=false").status == 412
    assert app.holder("replace", path=path).put(path, headers={"If-Match": '"other"'}).status == 412
    assert eve.content(path) == b"text"


def test_paths_cannot_escape(app):
    eve, sibling = app.holder(), app.owner.stored(app.top + "/eve2/file")
    assert eve.get(sibling).status == eve.put(sibling).status == eve.directory(app.top + "/eve2").status == 403
    for name in ("..%2Fbob%2Fcv.txt", "%2E%2E/bob/cv.txt", "../eve/own.txt"):
        for method in ("GET", "PUT"):
            assert eve.request(method, f"/v1/files{app.eve}{name}", b"").refused(400, "INVALID_PATH")
    assert tus.create(eve, 0, directory=app.eve, relativePath="../bob/new").refused(400, "INVALID_PATH")
    assert tus.create(eve, 5000, directory=app.bob, filename="new").status == 403
    as_file, as_tree = app.holder(path=app.bob[:-1]), app.holder(path=app.foreign + "/")
    answers = [as_file.get(app.bob), as_file.get(app.foreign), as_tree.get(app.foreign), as_tree.put(app.foreign)]
    assert {each.status for each in answers} == {403}


def test_other_options_are_refused(app):
    eve, new = app.holder(), app.eve + "new"
    answers = [
        *(
            eve.put(new, query=each)
            for each in (f"copy_from={app.foreign}", f"%63opy_from={app.own}", "backend=s3")
        ),
        eve.get(app.eve, "archive=zip"),
        eve.get(app.own, "manifest=true"),
        eve.post(new + "/"),
        eve.directory(app.eve, actions="true"),
        app.holder("list").directory(app.eve, details="true"),
        tus.create(eve, 1, {"Upload-Concat": "partial"}),
        tus.create(eve, 1, {"Upload-Concat": "final;"}, path=new),
    ]
    assert [each.status for each in answers] == [403] * len(answers)
    for target in ("/v1/uploads?backend=localfs", "/v1/uploads/?backend=localfs"):
        headers = {"Upload-Length": "0", "Upload-Metadata": tus.said({"path": new})}
        assert eve.request("POST", target, b"", headers).status in (400, 403)
    allowed = "Content-Type Content-Digest Repr-Digest OC-Checksum Content-MD5 X-Expected-Entity-Length If-Match"
    allowed += " If-None-Match X-CallFS-Set-MTime Content-Range X-CallFS-Lock"
    for name in {each.name for each in write_options.ALL} - set(allowed.split()):
        headers = {name.replace("Meta-", "Meta-Color"): "0600"}
        assert eve.put(new, headers=headers).status == tus.create(eve, 0, headers, path=new).status == 403, name
    for name in STORED_HEADERS:
        assert tus.create(eve, 0, path=new, **{f"callfs-{name.lower()}": "gzip"}).status == 403, name
    assert [each["name"] for each in eve.directory(app.eve, details="true").json()["items"]] == ["own.txt"]


def test_size_and_type_are_limited(app):
    eve, new = app.holder(), app.eve + "new"
    assert eve.put(new, bytes(1001)).status == eve.put(new, iter([bytes(600)] * 2)).status == 413
    assert app.holder(max_size=2**20).put(new, iter([bytes(2**16)] * 17)).status == 413
    assert app.holder(max_size=0).put(new, iter([b"x"])).status == 413
    eve = app.holder(types=["image/*", "text/*", "Text/CSV"])
    assert eve.put(new).status == tus.create(eve, 0, path=new).status == 415
    for name in ("image/svg+xml", "text/html", "image/*", "video/mp4", 'image/png;a=",text/html"', "undefined"):
        assert eve.put(new, headers={"Content-Type": name}).status == 415, name
        assert tus.create(eve, 0, path=new, filetype=name).status == 415, name
    assert not app.owner.exists(new)
    assert eve.put(new, bytes(1000), headers={"Content-Type": "IMAGE/png"}).status == 201
    assert eve.put(new, headers={"Content-Type": "text/csv; charset=utf-8"}).status == 200


def test_a_browser_can_upload_its_recording(app):
    eve, recorded = app.holder(types=["video/*"]), "video/webm;codecs=vp8,opus"
    assert tus.create(eve, 0, path=app.eve + "new", filetype=recorded).status == 201
    assert eve.put(app.own, headers={"Content-Type": recorded}).status == 200
    assert eve.get(app.own)["Content-Type"] == 'video/webm;codecs="vp8,opus"'
    assert eve.put(app.own, headers={"Content-Type": "video/webm;codecs=vp8,text/html"}).status == 400
    assert eve.put(app.own, headers={"Content-Type": 'video/webm;codecs="vp8,text/html"'}).status == 415


def test_a_full_quota_reveals_no_usage(app):
    assert (
        app.daemon.client("carol").request("PATCH", "/v1/policy" + app.top, b'{"quota": {"bytes": 100}}').status
        == 200
    )
    eve, new = app.holder(), app.eve + "new"
    for answer in (eve.put(new, bytes(200)), tus.create(eve, 200, path=new)):
        assert answer.refused(507, "QUOTA_EXCEEDED")
        assert not re.search(rb"\d|alice", answer.body)


def begin_put(holder, path):
    """Start a PUT, and wait until it is admitted. Return the function that finishes it."""
    wire = holder.connect()
    headers = {**holder.authorization(), "Content-Length": "4", "Expect": "100-continue"}
    wire.send_request("PUT", holder.prefix + file_target(path), headers)
    assert wire.read_head().status == 100

    def finish(body=b"slow"):
        with wire:
            wire.send(body)
            return wire.read_answer().status

    return finish


def test_one_of_two_creations_wins(app):
    bodies = [b"left", b"rite"]
    statuses = at_once([partial(begin_put(app.holder("create"), app.eve + "new"), body) for body in bodies])
    assert sorted(statuses) == [201, 412]
    assert app.owner.content(app.eve + "new") == bodies[statuses.index(201)]


def test_a_slow_put_survives_expiry(app):
    eve = app.holder(exp=time.time() + 4)
    finish = begin_put(eve, app.eve + "new")
    eventually(lambda: eve.get(app.own).status == 401)
    assert finish() == 201


def test_a_slow_put_does_not_survive_revocation(app):
    eve = app.holder()
    finish = begin_put(eve, app.own)
    assert app.owner.request("DELETE", f"/v1/keys/{key_id(app.key)}").status == 204
    assert finish() == 401
    assert {eve.get(app.own).code for _ in range(6)} == {"AUTHENTICATION_FAILED"}
    assert app.owner.content(app.own) == b"eve's"


def test_a_slow_put_does_not_survive_a_lost_grant(app):
    def grant(level):
        body = json.dumps({"grants": {"user:bob": level}}).encode()
        assert app.owner.request("PATCH", "/v1/grants" + app.top, body).status == 200

    grant("write")
    finish = begin_put(app.holder(key=signing_key(app.daemon.client("bob"))), app.own)
    grant(None)
    assert finish() == 403
    assert app.owner.content(app.own) == b"eve's"


def test_the_header_wins_and_cookies_are_ignored(token_daemon):
    app = App(token_daemon, in_url=True)
    valid, expired = app.holder(), app.holder(exp=1)
    for holder, bearer, status in (
        (expired, valid.token, 200),
        (valid, expired.token, 401),
        (valid, "x", 401),
        (expired, app.key, 200),
    ):
        assert holder.get(app.own, headers={"Authorization": f"Bearer {bearer}"}).status == status
    cookie = {"Cookie": app.owner.request("POST", "/v1/session")["Set-Cookie"].partition(";")[0]}
    assert Holder(token_daemon, None).get(app.foreign, headers=cookie).status == 200
    assert valid.get(app.foreign, headers=cookie).status == 403
    key_in_url = Holder(token_daemon, app.key, in_url=True).get(app.own, headers=cookie)
    assert (key_in_url.status, "must be a JWT" in key_in_url.json()["message"]) == (401, True)


def test_files_and_thumbnails_are_cached_privately(app):
    plain = stored_picture(app, "plain.png")
    marked = stored_picture(app, "marked.png", **{"Cache-Control": "public, s-maxage=9, max-age=70"})
    for query in ("", "thumbnail=320&fit=square&format=webp"):
        for path, claim, seconds in ((plain, None, 0), (marked, None, 70), (plain, 600, 600), (marked, 0, 0)):
            eve = app.holder(max_age=claim)
            answers = [eve.get(path, query, each) for each in ({}, {"If-None-Match": "*"}, {"Range": "bytes=0-1"})]
            assert {each["Cache-Control"] for each in answers} == {f"private, max-age={seconds}"}
        capped = app.holder(max_age=99_999).head(plain, query)["Cache-Control"]
        assert 3000 < int(capped.removeprefix("private, max-age=")) <= 3600
    secret = stored_picture(app, "secret.png", **{"Cache-Control": "no-store"})
    assert app.holder().get(secret)["Cache-Control"] == "private, max-age=0, no-store"
    exact = stored_picture(app, "exact.png", **{"Cache-Control": "max-age=9, no-transform"})
    assert app.holder().get(exact, "thumbnail=160")["Cache-Control"] == "private, max-age=9, no-transform"
    eve = app.holder(max_age=600)
    for answer in (eve.get(app.eve), eve.directory(app.eve), eve.get(app.eve + "missing")):
        assert "max-age" not in (answer.get("Cache-Control") or "")


def test_only_passive_types_are_embeddable(app):
    eve = app.holder()
    for content_type, is_passive in (("application/pdf", True), ("text/html", False), ("image/svg+xml", False)):
        eve.put(app.own, b"x", headers={"Content-Type": content_type})
        answer = eve.get(app.own)
        assert ("sandbox" in answer["Content-Security-Policy"]) != is_passive
        assert (answer.get("X-Frame-Options") is None) == is_passive
    assert eve.get(stored_picture(app, "a.png"), "thumbnail=320")["Cross-Origin-Resource-Policy"] == "cross-origin"


def test_other_origins_can_read_refusals(app):
    expired, origin = app.holder(exp=1), {"Origin": ORIGIN}
    preflight = expired.request("OPTIONS", tus.UPLOADS, None, origin | {"Access-Control-Request-Method": "POST"})
    assert (preflight.status, preflight["Tus-Version"]) == (204, "1.0.0")
    for answer in (preflight, expired.get(app.own, headers=origin), app.holder().get(app.own, headers=origin)):
        assert answer["Access-Control-Allow-Origin"] == ORIGIN
    other = app.holder().get(app.own, headers={"Origin": "https://other.example.org"})
    assert other.get("Access-Control-Allow-Origin") is None


def test_logs_name_key_and_sub_but_no_token(app):
    sub = 'ève "x"\n{y}'
    eve, audit = app.holder(sub=sub), app.daemon.folder / "audit.log"
    changes = [
        eve.put(app.own),
        eve.put(app.foreign),
        eve.delete(app.own),
        tus.create(eve, 0, path=app.eve + "new"),
    ]
    eve.request("GET", "/nothing")
    for answer in (*changes, eve.get(app.eve + "missing"), eve.request("GET", "/v1/nothing")):
        (event,) = eventually(partial(app.daemon.access_events, answer["X-Request-ID"]))
        assert (event["user"], event["key_id"], event["sub"]) == ("alice", key_id(app.key), sub)

    def audited():
        lines = map(json.loads, audit.read_text().splitlines())
        return [each["sub"] for each in lines if each.get("key_id") == key_id(app.key)]

    eventually(lambda: audited() == [sub] * len(changes))
    written = app.daemon.log_text() + audit.read_text() + app.owner.request("GET", "/metrics").body.decode()
    assert not [part for part in eve.token.split(".") if part in written]


@pytest.mark.parametrize("version", [2, 3])
def test_other_transports_and_a_base_path(start_daemon, version):
    daemon = start_daemon(SETTINGS | {"server": {"external_url": "https://example.org/store"}}, secure=True)
    daemon.http_version = version
    app = App(daemon, in_url=True)
    eve = app.holder()
    url = tus.begun(eve, 4, path=app.eve + "new")
    assert url.startswith(f"/store{eve.prefix}/v1/uploads/")
    assert tus.add(eve, url.removeprefix("/store"), 0, b"text").status == 204
    assert eve.content(app.eve + "new") == b"text"
    assert eve.get(app.foreign).status == 403
