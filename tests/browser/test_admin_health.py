"""The admin console: who can open it, its navigation, and the pages for health, nodes and links."""

import json
import os
import time

import pytest
from playwright.sync_api import expect

from callfs import __version__
from callfs.config.loader import load
from callfs.jobs.health.last_backup import LastBackup, record_backup
from tests.support.accessibility import assert_accessible
from tests.support.browser import DESKTOP, PHONE, button, dialog, sign_in
from tests.support.cluster import instance_of
from tests.support.raftcluster import running_raft_cluster
from tests.support.waiting import eventually
from tests.tiers import sized

pytestmark = pytest.mark.timeout(180)


def row(page, text):
    return page.get_by_role("row").filter(has_text=text)


def tab(page, name):
    return page.get_by_role("navigation", name="Administration").get_by_role("link", name=name)


def assert_accessible_at_both_widths(page):
    """Check one color scheme at each width, or both in the full tier."""
    for size, scheme in ((PHONE, "light"), (DESKTOP, "dark")):
        page.set_viewport_size(size)
        assert_accessible(page, sized([scheme], ["dark", "light"]))


@pytest.mark.parametrize("is_limited_admin", [False, True])
def test_only_administrators_get_the_console(blank, daemon, carol, is_limited_admin):
    key = daemon.keys["alice"]
    if is_limited_admin:
        key = carol.request("POST", "/v1/keys", b'{"level": "write"}').json()["key"]
    sign_in(blank, daemon.origin, key, "admin/users")
    expect(blank.get_by_role("heading", name="Page not found")).to_be_visible()
    expect(blank.get_by_role("link", name="Admin", exact=True)).to_have_count(0)
    expect(blank.get_by_label("Server status")).to_have_count(0)
    for route in ("status", "nodes", "policies", "accounts", "groups", "webhooks", "user-usage", "links?all=true"):
        response = blank.request.get(f"{daemon.origin}/v1/{route}", headers={"Authorization": f"Bearer {key}"})
        assert response.status == 403, route


def test_navigation_by_keyboard(blank, daemon):
    sign_in(blank, daemon.origin, daemon.keys["carol"])
    blank.get_by_role("link", name="Admin", exact=True).press("Enter")
    expect(tab(blank, "Health")).to_have_attribute("aria-current", "page")
    tab(blank, "Health").focus()
    for name in ("Users", "Groups", "Policies", "Webhooks", "Links", "Nodes"):
        blank.keyboard.press("Tab")
        blank.keyboard.press("Enter")
        expect(blank).to_have_title(f"{name} – Admin – CallFS")  # noqa: RUF001
    blank.go_back()
    expect(blank.get_by_role("heading", name="Links of all users")).to_be_visible()
    blank.goto(f"{daemon.origin}/#admin/constructor")
    expect(blank.get_by_role("heading", name="Page not found")).to_be_visible()


def test_a_single_node(blank, start_daemon):
    node = start_daemon()
    (node.root / "<img src=x>.jpg").write_bytes(b"foreign")
    eventually(lambda: node.client("carol").request("GET", "/v1/status").json()["verdict"] == "no_redundancy")
    sign_in(blank, node.origin, node.keys["carol"], "admin")
    expect(blank.get_by_role("status")).to_contain_text("No: one disk failure can lose files")
    findings = blank.get_by_role("list", name="Findings").get_by_role("listitem")
    expect(findings.filter(has_text="There is one disk").locator("code")).to_have_text("callfs backup")
    expect(findings.filter(has_text="node-1: foreign files")).to_contain_text("<img src=x>.jpg")
    blank.get_by_text("checks passed").click()
    expect(blank.get_by_text("node-1: open files")).to_be_visible()
    assert_accessible_at_both_widths(blank)

    node.kill()
    button(blank, "Check again").click()
    expect(blank.get_by_role("status")).to_contain_text("Unknown: the check failed")
    expect(findings).to_have_count(0)


def test_a_stopped_node(blank, tmp_path):
    with running_raft_cluster(tmp_path, settings={"server": {"workers": 1}}) as cluster:
        asked, stopped = cluster.followers()
        name, admin = instance_of(stopped), asked.client("carol")
        stopped.client().stored("/docs/file", os.urandom(10_000))
        eventually(lambda: admin.request("GET", "/v1/status").json()["verdict"] == "safe", within_seconds=60)
        blank.clock.install()
        sign_in(blank, asked.origin, asked.keys["carol"], "admin/nodes")
        expect(row(blank, instance_of(cluster.leader()))).to_contain_text("Leader")
        expect(row(blank, name)).to_contain_text(__version__)
        expect(row(blank, name).get_by_role("meter")).to_be_visible()
        tab(blank, "Health").click()
        expect(blank.get_by_role("status")).to_contain_text("Yes: your data is safe")
        assert_accessible(blank)

        # The page notices without being asked.
        stopped.kill()
        blank.clock.fast_forward("01:00")
        expect(blank.get_by_role("status")).to_contain_text("No: data is at risk")
        findings = blank.get_by_role("list", name="Findings").get_by_role("listitem")
        expect(findings.first).to_contain_text("1 file at risk")
        expect(findings.first).to_contain_text("Next step: start any nodes that are down")
        expect(findings.filter(has_text=f"Node {name} at")).to_contain_text("cannot be reached")
        assert_accessible(blank)
        tab(blank, "Nodes").click()
        expect(row(blank, name)).to_contain_text("Down")
        assert_accessible_at_both_widths(blank)

        stopped.start()
        eventually(lambda: admin.request("GET", "/v1/status").json()["verdict"] == "safe", within_seconds=60)
        button(blank, "Refresh").click()
        expect(row(blank, name).get_by_text("Up", exact=True)).to_be_visible()


def test_revoking_the_link_of_another_user(blank, daemon, alice, nobody, home):
    alice.stored(path := f"{home}/report")
    link = alice.request("POST", "/v1/links/generate", json.dumps({"path": path, "expiry_seconds": 600}).encode())
    target = f"/download/{link.json()['token']}"
    sign_in(blank, daemon.origin, daemon.keys["carol"], "admin/links")
    expect(row(blank, path)).to_contain_text("alice")
    assert_accessible_at_both_widths(blank)
    assert nobody.request("HEAD", target).status == 200
    button(row(blank, path), "Revoke").click()
    button(dialog(blank), "Revoke").click()
    expect(row(blank, path)).to_have_count(0)
    assert nobody.request("HEAD", target).status in (404, 410)


def test_the_banner_and_the_verdict_after_a_backup(blank, start_daemon, monkeypatch):
    node, banner = start_daemon(), blank.get_by_role("complementary", name="Server status")
    (foreign := node.root / "<img src=x>.jpg").write_bytes(b"foreign")
    eventually(lambda: node.client("carol").request("GET", "/v1/status").json()["verdict"] == "no_redundancy")
    sign_in(blank, node.origin, node.keys["carol"])
    expect(banner).to_contain_text("<img src=x>.jpg")
    assert_accessible_at_both_widths(blank)

    foreign.unlink()
    monkeypatch.setattr("callfs.jobs.health.last_backup.is_on_other_disk", lambda *_: True)
    store_id = json.loads((node.root / "identity.json").read_text())["store_id"]
    at = int(time.time() - 3.5 * 3600) * 10**6
    backup = LastBackup(at=at, store_id=store_id, scope="node", destination=str(node.folder))
    record_backup(load(node.config_path, {}, node.folder).config, backup)
    banner.get_by_role("link", name="2 problems").click()
    expect(blank.get_by_role("heading", name="Backed up 3 hours ago")).to_be_visible()
    expect(blank.get_by_role("list", name="Findings")).not_to_contain_text("callfs backup")
    with blank.expect_response("**/v1/status?cached=true") as cached:
        tab(blank, "Nodes").click()
    assert not cached.value.json()["needs_action"]
    expect(banner).to_have_count(0)
