"""The trash, versions, rollback and firm retention through every front end, with real daemons."""

import json
import os
import signal
from datetime import UTC, datetime, timedelta

import pytest

from callfs import client as api
from tests.acceptance import test_permission_matrix as matrix
from tests.acceptance.test_permission_matrix import (
    CHANGE_FILE,
    EVERYTHING,
    http,
    link,
    own_directory,
    succeeded,
)
from tests.support.daemon import WITH_HISTORY, complete_lines
from tests.support.waiting import eventually

DAY = 86_400

daemon_share, worker_share = matrix.daemon_share, matrix.worker_share


@pytest.fixture
def files(daemon, home):
    """Return Alice's client. Her directory keeps deletions and overwrites."""
    with api.Client(daemon.origin, daemon.keys["alice"]) as client:
        client.set_policy(home, history={"keep": DAY, "overwrites": True})
        yield client


@pytest.fixture
def admin(daemon):
    with api.Client(daemon.origin, daemon.keys["carol"]) as client:
        yield client


def contents(client, path):
    """Return the content of each version of a file, newest first."""
    return [client.read(path, version=item.version) for item in client.history(path)]


def test_every_front_end_retains(alice, files, home):
    deletions = {name: EVERYTHING[name] for name in ("DELETE", "WebDAV DELETE", "SFTP remove")}
    for number, (name, operation) in enumerate((CHANGE_FILE | deletions).items()):
        path = alice.stored(f"{home}/{number}", b"original")
        answer = operation(alice, path, own_directory(alice, f"{home}/own{number}"))
        assert succeeded(answer), name
        [item] = files.history(path)
        assert (item.retained_by, item.expires_at - item.retained_at) == ("alice", timedelta(days=1))
        assert (item.kind == "deleted") == (name in deletions)
        assert name.startswith("SFTP") or (name in deletions) == (answer.get("X-CallFS-Version") == item.version)
        files.restore(path, overwrite=True)
        assert files.read(path) == b"original", name


def test_an_upload_link_replaces_nothing_and_its_files_are_retained(alice, files, home):
    files.write(f"{home}/file", b"original")
    assert link("upload", "PUT", "/file")(alice, home, "").status == 409
    assert succeeded(link("upload", "PUT", "/new")(alice, home, ""))
    files.remove(f"{home}/new")
    assert (files.read(f"{home}/file"), contents(files, f"{home}/new")) == (b"original", [b"x"])


def test_a_restored_tree_is_as_it_was(nobody, files, admin, home):
    path = f"{home}/tree/sub/file"
    files.write(path, b"content", tags={"a": "b"}, metadata={"c": "d"}, content_type="text/x-test")
    admin.change(path, mode=0o664, mtime=datetime(2001, 2, 3, tzinfo=UTC), owner="bob")
    url = "/download/" + admin.share(path, max_uses=0).token
    before = list(files.list(f"{home}/tree", recursive=True)), files.stat(path)
    retention = admin.remove(f"{home}/tree", recursive=True)
    assert nobody.request("GET", url).status == 404
    assert [entry.path for entry in admin.list_version(f"{home}/tree/sub", retention.version)] == [path]
    assert not admin.restore(f"{home}/tree", retention.version).is_partial
    assert (list(files.list(f"{home}/tree", recursive=True)), files.stat(path)) == before
    assert nobody.request("GET", url).body == b"content"
    assert not list(admin.history(home, recursive=True))


def test_a_refused_restore_loses_nothing(alice, files, home):
    path = alice.stored(f"{home}/file", b"old")
    version = files.remove(path).version
    files.write(path, b"new")
    with pytest.raises(api.FileAlreadyExists):
        files.restore(path)
    with pytest.raises(api.FileNotFound):
        files.restore(path, "0" * 24, overwrite=True)
    assert (files.read(path), contents(files, path)) == (b"new", [b"old"])
    files.restore(path, version, overwrite=True)
    with pytest.raises(api.FileNotFound):
        files.restore(path, version, overwrite=True)
    assert (files.read(path), contents(files, path)) == (b"old", [b"new"])


def test_an_expired_item_is_gone(alice, files, home):
    files.set_policy(home, history={"keep": 1})
    path = alice.stored(f"{home}/file")
    version = files.remove(path).version
    eventually(lambda: not list(files.history(path)))
    with pytest.raises(api.FileNotFound, match="expired"):
        files.restore(path, version)


def test_a_version_is_served_like_a_file(alice, files, home):
    headers = {"Content-Type": "text/html", "Cache-Control": "public, max-age=99"}
    assert alice.put(f"{home}/page", b"0123456789", headers=headers).status == 201
    live = alice.get(f"{home}/page")
    files.write(f"{home}/page", b"new")
    url = f"/v1/history{home}/page?version={next(files.history(f'{home}/page')).version}"
    for method in ("GET", "HEAD"):
        answer = alice.request(method, url)
        for name in ("Content-Security-Policy", "X-Content-Type-Options", "Content-Type", "Content-Length", "ETag"):
            assert answer[name] == live[name]
        assert answer["Cache-Control"] == "no-store"
    assert alice.request("GET", url, None, {"Range": "bytes=2-4"}).body == b"234"
    assert alice.request("GET", url, None, {"If-None-Match": live["ETag"]}).status == 304
    assert alice.request("GET", url, None, {"If-Match": '"other"'}).status == 412
    assert 'filename="page"' in alice.request("GET", f"{url}&download=true")["Content-Disposition"]


def test_pages(alice, files, home, monkeypatch):
    monkeypatch.setattr("callfs.client.base.PAGE_ENTRIES", 2)
    names = [alice.stored(f"{home}/tree/{number}") for number in range(5)]
    for path in names:
        files.write(path, b"second")
    version = files.remove(f"{home}/tree", recursive=True).version
    assert [entry.path for entry in files.list_version(f"{home}/tree", version)] == names
    assert [item.entry.path for item in files.history(home, recursive=True, kinds=["overwritten"])] == names
    assert files.purge(home) == api.Purged(purged=0, protected=0, denied=0)
    assert files.purge(home, recursive=True).purged == 6


def test_mistaken_requests_change_nothing(alice, files, home):
    path = alice.stored(f"{home}/file")
    version = files.remove(path).version
    past, future = ((datetime.now(UTC) + timedelta(minutes=n)).strftime("%FT%TZ") for n in (-1, 60))
    for method, target, body in (
        ("GET", "history{}?kind=gone", None),
        ("GET", "history{}?cursor=AAAAAAAAAAAAAAAA", None),
        ("GET", "history{}?version=../x", None),
        ("GET", f"history{{}}?version={version}&recursive=true", None),
        ("POST", f"history{{}}?version={version}", b""),
        ("POST", "history{}", b'{"version": ""}'),
        ("POST", "history{}", b'{"to": "/x"}'),
        ("POST", "history{}", b'{"destination": "/\\u0001firm/x"}'),
        ("DELETE", f"history{{}}?verison={version}", None),
        ("DELETE", "history{}?version=", None),
        ("DELETE", "history{}", b'{"version": "x"}'),
        ("POST", "rollback{}", b""),
        ("POST", f"rollback{{}}?to={future}", b""),
        ("POST", f"rollback{{}}?to={past}&dryrun=true", b""),
        ("POST", f"rollback{{}}?to={past}", b'{"dry_run": true}'),
    ):
        assert alice.request(method, "/v1/" + target.format(path), body).status == 400, (target, body)
    assert alice.request("POST", f"/v1/history{path}", b"").json()["path"] == path


def test_without_a_policy_nothing_is_retained(alice, home):
    answer = alice.delete(alice.stored(f"{home}/file"))
    assert (answer.status, answer.get("X-CallFS-Version")) == (204, None)
    assert alice.request("GET", f"/v1/history{home}?recursive=true").json()["items"] == []


class TestPolicy:
    def test_inheritance_and_warnings(self, files, home):
        files.mkdir(f"{home}/sub")
        found = files.set_policy(f"{home}/sub", history={"keep": 0, "overwrites": True})
        assert "no effect" in found.history_warnings[0]
        found = files.set_policy(f"{home}/sub", history={"keep": None})
        assert (found.history, found.history_warnings) == ({"overwrites": True}, ())
        assert found.effective_history == {"keep": DAY, "overwrites": True, "purgeable": False, "firm": False}
        assert found.history_sources == {"keep": home, "overwrites": f"{home}/sub", "purgeable": "/", "firm": None}

    @pytest.mark.parametrize(
        ("change", "status"),
        [
            ({"history": {"keep": 5, "firm": True}}, 403),
            ({"history": {"keep": 5}, "quota": {"files": 1}}, 403),
            ({"history": {"keep": 5}, "storage": {"survive": None}}, 403),
            ({"history": {"keep": 3654 * DAY}}, 400),
            ({"history": {"keep": -1}}, 400),
            ({"history": {"keep": "5"}}, 400),
            ({"history": {"held_until": 0}}, 400),
        ],
    )
    def test_a_refused_request_changes_nothing(self, alice, files, home, change, status):
        before, body = files.policy(home), json.dumps(change | {"others_may_create": False}).encode()
        assert alice.request("PATCH", f"/v1/policy{home}", body).status == status
        assert files.policy(home) == before

    def test_a_new_installation(self, start_daemon, tmp_path):
        audit = tmp_path / "audit.log"
        node = start_daemon(WITH_HISTORY | {"log": {"audit_path": str(audit)}})
        with api.Client(node.origin, node.keys["carol"]) as admin:
            with api.Client(node.origin, admin.add_user("dave").key) as dave:
                for content in (b"first", b"second"):
                    dave.write("/home/dave/file", content)
                    admin.write("/other", content)
                assert (contents(dave, "/home/dave/file"), contents(admin, "/other")) == ([b"first"], [b"first"])
            retention = admin.remove("/other")
            assert retention.expires_at - retention.retained_at == timedelta(days=7)

            admin.restore("/other", destination="/again")
            admin.rollback("/home", retention.retained_at)
            admin.purge("/home", recursive=True)
            eventually(lambda: sum("/v1/history" in line for line in complete_lines(audit.read_text())) == 2)
            events = [json.loads(line) for line in audit.read_text().splitlines()[-3:]]
            assert [(each["method"], each["path"], each.get("destination")) for each in events] == [
                ("POST", "/other", "/again"),
                ("POST", "/home", None),
                ("DELETE", "/home", None),
            ]

            node.write_config({"limits": {"max_retention": "8d"}})
            node.signal(signal.SIGHUP)
            longer = http("PATCH", "/v1/policy/", {"history": {"keep": 9 * DAY}})
            eventually(lambda: b"max_retention" in longer(node.client("carol"), "", "").body)

    def test_a_stored_keep_of_zero_stays(self, start_daemon):
        node = start_daemon()
        node.client().stored("/file")
        node.write_config(WITH_HISTORY)
        node.restart()
        assert node.client().delete("/file").get("X-CallFS-Version") is None


class TestFirmRetention:
    @pytest.fixture
    def vault(self, admin, home):
        admin.mkdir(f"{home}-firm")
        admin.set_policy(f"{home}-firm", history={"keep": 90 * DAY, "firm": True})
        return f"{home}-firm"

    def test_no_operation_destroys_content(self, carol, admin, home, vault):
        """An administrator runs every operation of the permission matrix on a file, its parent and the top."""
        secrets = {}
        admin.set_policy(vault, history={"keep": 1, "firm": False})
        for number, operation in enumerate(EVERYTHING.values()):
            own = own_directory(carol, f"{home}/own{number}")
            secrets[number] = os.urandom(8)
            file = carol.stored(f"{vault}/{number}/file", secrets[number])
            for target in (file, f"{vault}/{number}"):
                answer = operation(carol, target, own)
                if answer.get("Lock-Token"):
                    carol.request("UNLOCK", f"/dav{target}", None, {"Lock-Token": answer["Lock-Token"]})
        own = own_directory(carol, f"{home}/own")
        for name in ("rename", "move out", "DELETE", "WebDAV MOVE out", "WebDAV DELETE", "WebDAV MOVE over"):
            assert EVERYTHING[name](carol, vault, own).status == 409, name
        for name in ("WebDAV COPY over", "SFTP rename", "SFTP posix-rename out"):
            assert EVERYTHING[name](carol, vault, own).status == 409, name
        result = admin.purge(vault, recursive=True)
        assert (result.purged, result.protected > 10) == (0, True)

        def contents_of(item):
            entries = [item.entry]
            while entries:
                entry = entries.pop()
                if entry.is_directory:
                    entries += admin.list_version(entry.path, item.version)
                else:
                    yield admin.read(entry.path, version=item.version)

        found = {admin.read(entry.path) for entry in admin.find(vault, is_directory=False)}
        for item in admin.history(vault, recursive=True):
            assert (item.is_firm, item.expires_at - item.retained_at) == (True, timedelta(days=90))
            found.update(contents_of(item))
        assert [name for number, name in enumerate(EVERYTHING) if secrets[number] not in found] == []

    def test_the_history_cannot_be_purged_or_taken_out(self, admin, home, vault):
        path = f"{vault}/file"
        admin.write(path, b"precious")
        with pytest.raises(api.Conflict, match="firm"):
            admin.remove(path, permanent=True)
        version = admin.remove(path).version
        with pytest.raises(api.Conflict, match="firm"):
            admin.restore(path, destination=f"{home}/out")
        with pytest.raises(api.Conflict, match="firm"):
            admin.remove(vault)
        assert admin.purge(path, version) == api.Purged(purged=0, protected=1, denied=0)
        assert contents(admin, path) == [b"precious"]

    def test_a_reduction_is_held_back(self, admin, vault):
        admin.mkdir(f"{vault}/sub")
        assert "no effect" in admin.set_policy(f"{vault}/sub", history={"keep": 0}).history_warnings[0]
        found = admin.set_policy(vault, history={"keep": None, "firm": None})
        assert found.effective_history == {"keep": 90 * DAY, "overwrites": True, "purgeable": False, "firm": True}
        assert (found.history, found.held_keep) == ({}, 90 * DAY)
        assert timedelta(days=89) < found.held_until - datetime.now(UTC) <= timedelta(days=90)
        assert admin.set_policy(vault, history={"keep": 90 * DAY, "firm": True}).held_until is None


def test_withdraw_only_takes_a_version_and_nothing_else(alice, home, files):
    alice.stored(path := f"{home}/f", b"content")
    alice.delete(path)
    target = f"/v1/history{path}"
    (item,) = alice.request("GET", target).json()["items"]
    version = f"version={item['version']}"
    for query in ("recursive=false", *(f"{version}&{each}" for each in ("recursive=true", "with_versions=true"))):
        refusal = alice.request("DELETE", f"{target}?withdraw_only=true&{query}")
        assert (refusal.status, "withdraw_only" in refusal.json()["message"]) == (400, True), query
    assert alice.request("DELETE", f"{target}?withdraw_only=true&{version}&cursor=x").status == 400
    assert alice.request("GET", target).json()["items"] == [item]
    assert alice.request("DELETE", f"{target}?withdraw_only=true&{version}").json()["purged"] == 0
