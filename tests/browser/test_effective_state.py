"""The admin console and the account pages show the present state, and a confirmation names what it changes."""

import os
from contextlib import closing

import pytest
from playwright.sync_api import expect

from callfs.client import Client
from callfs.jobs.health import webhooks
from tests.browser.test_admin_accounts import submit
from tests.browser.test_admin_health import assert_accessible_at_both_widths, row, tab
from tests.support.browser import button, dialog, sign_in
from tests.support.feed import LOOPBACK, Receiver
from tests.support.limited_daemon import limited
from tests.support.tiering import run
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(120)


def test_a_confirmation_names_the_value_and_its_effect(blank, daemon, admin, home):
    admin.set_policy(home, history={"keep": 86_400})
    admin.write(f"{home}/eve/file", bytes(600))
    admin.write(f"{home}/fay/file", bytes(100))
    sign_in(blank, daemon.origin, daemon.keys["carol"], f"admin/policies{home}")
    button(blank, "Edit quota of each subfolder").click()
    for typed, shown, effect in (
        ("500 MB", "500 MB", "none of 2"),
        ("500 B", "500 bytes", "1 of 2 subfolders (eve)"),
    ):
        dialog(blank).get_by_label("Maximum size").fill(typed)
        button(dialog(blank), "Save").click()
        expect(dialog(blank)).to_contain_text(f"Maximum size: {shown}")
        expect(dialog(blank)).to_contain_text(f"Already above this limit: {effect}")
        assert_accessible_at_both_widths(blank)
        submit(blank, "Cancel")
    submit(blank, "Cancel")

    button(blank, "Edit history").click()
    dialog(blank).get_by_label("Keep deleted files for").fill("Not kept")
    button(dialog(blank), "Save").click()
    expect(dialog(blank)).to_contain_text("Keep deleted files for: Not kept")
    submit(blank, "Cancel")
    dialog(blank).get_by_label("Keep deleted files for").fill("3,000 days")
    dialog(blank).get_by_label("Firm retention").select_option("Yes")
    button(dialog(blank), "Save").click()
    expect(dialog(blank)).to_contain_text(f"Deleted files in {home} stay for 3,000 days")
    assert_accessible_at_both_widths(blank)


def test_the_fields_accept_what_the_pages_print(blank, daemon):
    blank.goto(daemon.origin)
    script = """async ([name, value]) => {
      const kind = (await import('/page/admin/values.js'))[name];
      try { return kind.parse(typeof value === 'string' ? value : kind.show(value)); } catch { return null; }
    }"""
    printed = {
        "SIZE": (0, 1, 500, 2500, 1500 << 30, 2 * 10**15),
        "DURATION": (0, 30, 120, 5400, 86_400, 30 * 86_400),
        "COUNT": (0, 1_000_000),
    }
    for kind, values in printed.items():
        assert tuple(blank.evaluate(script, [kind, value]) for value in values) == values
    for ambiguous in ("1,5 GB", "0,500 GB", "10.000 bytes", "5", "5 days", "5 constructor"):
        assert blank.evaluate(script, ["SIZE", ambiguous]) is None, ambiguous


def test_the_usage_is_current_after_an_edit(blank, daemon, admin):
    key = admin.add_user("uma").key
    sign_in(blank, daemon.origin, daemon.keys["carol"], "admin/users")
    expect(row(blank, "uma")).to_contain_text("0 bytes")
    daemon.client(None).request("PUT", "/v1/files/home/uma/a", bytes(2500), {"Authorization": f"Bearer {key}"})
    button(row(blank, "uma"), "Edit").click()
    dialog(blank).get_by_label("Maximum size").fill("10 KB")
    submit(blank, "Save")
    expect(row(blank, "uma")).to_contain_text("2.5 KB of 10 KB")


def test_a_key_shows_what_it_can_do(blank, daemon, admin):
    key = admin.add_user("vic").key
    admin.mkdir("/club/minutes")
    admin.set_grants("/club", {"user:vic": "read"})
    admin.set_grants("/club/minutes", {"user:vic": "manage"})
    sign_in(blank, daemon.origin, key, "devices")
    button(blank, "Connect a device").click()
    dialog(blank).get_by_label("Device name").fill("tablet")
    dialog(blank).get_by_label("Folder").select_option(label="/club (can view)")
    submit(blank, "Connect")
    expect(dialog(blank)).to_contain_text("Can view in /club")
    assert_accessible_at_both_widths(blank)
    submit(blank, "Done")
    expect(row(blank, "tablet")).to_contain_text("Can view in /clubCan edit in /club/minutes")
    assert_accessible_at_both_widths(blank)

    admin.set_grants("/club", {"user:vic": None})
    blank.reload()
    expect(row(blank, "tablet")).to_contain_text("No access in /clubCan edit in /club/minutes")
    admin.move("/club", "/society")
    blank.reload()
    expect(row(blank, "tablet")).to_contain_text("/club does not exist")
    assert_accessible_at_both_widths(blank)


def test_a_key_for_a_missing_folder_needs_a_confirmation(blank, daemon, admin):
    sign_in(blank, daemon.origin, admin.add_user("wes").key, "account")
    before = admin.account("wes").stored_keys
    button(blank, "New API key").click()
    dialog(blank).get_by_label("Folder").fill("/home/wes/fotos")
    button(dialog(blank), "Create").click()
    expect(dialog(blank)).to_contain_text("The key reaches no files until")
    assert_accessible_at_both_widths(blank)
    submit(blank, "Cancel")
    assert admin.account("wes").stored_keys == before
    button(dialog(blank), "Create").click()
    submit(blank, "Use it anyway")
    expect(blank.get_by_role("dialog", name="Key created")).to_contain_text("/home/wes/fotos does not exist")


def test_a_webhook_has_one_current_state(blank, start_daemon):
    settings = {**LOOPBACK, "auth": {"key_secret": "a secret for the webhooks' keys"}}
    node = start_daemon(settings, launcher=limited(webhooks, "MAX_FAILURE_SECONDS", 0))
    with closing(Receiver()) as receiver, Client(node.origin, node.keys["carol"]) as admin:
        sign_in(blank, node.origin, node.keys["carol"], "admin/webhooks")
        button(blank, "Add webhook").click()
        dialog(blank).get_by_label("URL").fill(f"{receiver.url}?token=secret-token")
        dialog(blank).get_by_label("Folder").fill("/docs")
        button(dialog(blank), "Add").click()
        expect(dialog(blank)).to_contain_text("The webhook sends nothing until")
        assert not admin.webhooks()
        submit(blank, "Use it anyway")
        button(blank, "Done").click()
        hook = row(blank, receiver.url)
        expect(hook).to_contain_text("/docs does not exist")

        receiver.status = 503
        button(blank, "Test").click()
        expect(hook).to_contain_text("Test failed")
        assert_accessible_at_both_widths(blank)
        receiver.status = 204
        admin.mkdir("/docs")
        expect(hook).to_contain_text("ActiveLast delivery")
        expect(hook).not_to_contain_text("503")

        receiver.status = 503
        admin.write("/docs/file", b"")
        eventually(lambda: admin.webhooks()[0].state == "failing")
        tab(blank, "Health").click()
        finding = blank.get_by_role("listitem").filter(has_text="The changes in /docs do not reach 127.0.0.1")
        expect(finding).to_contain_text("the last delivery was at")
        expect(finding.locator("code")).to_have_text(f"callfs webhook test {admin.webhooks()[0].id}")
        assert "secret-token" not in blank.content()
        assert_accessible_at_both_widths(blank)
        receiver.status = 204
        admin.test_webhook(admin.webhooks()[0].id)
        eventually(lambda: admin.webhooks()[0].state == "active")
        button(blank, "Check again").click()
        expect(blank.get_by_text("checks passed")).to_be_visible()
        expect(finding).to_have_count(0)


def test_lost_files_are_named(blank, start_daemon):
    node, names = start_daemon(), ("<b>a.jpg", "b.jpg")
    client = node.client("carol")
    for name in names:
        client.stored(f"/docs/{name}", content := os.urandom(100_000))
        node.blob_of(content).unlink()
    run(node, "redundancy scrub")
    eventually(lambda: b"2 files lost" in client.request("GET", "/v1/status").body)
    sign_in(blank, node.origin, node.keys["carol"], "admin")
    expect(blank.get_by_role("listitem").filter(has_text="2 files lost")).to_contain_text(
        "/docs/<b>a.jpg, /docs/b.jpg"
    )
    assert_accessible_at_both_widths(blank)
