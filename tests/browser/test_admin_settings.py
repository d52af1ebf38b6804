"""The admin console: policies and webhooks."""

import os
from contextlib import closing

import pytest
from playwright.sync_api import expect
from standardwebhooks import Webhook

from callfs.client import Client
from callfs.fs import policies
from tests.browser.test_admin_accounts import submit
from tests.browser.test_admin_health import assert_accessible_at_both_widths, row
from tests.support.browser import button, dialog, sign_in
from tests.support.feed import LOOPBACK, Receiver
from tests.support.limited_daemon import limited
from tests.support.tiering import bucket_settings
from tests.support.waiting import eventually
from tests.tiers import sized

pytestmark = pytest.mark.timeout(120)


def test_choosing_a_folder(blank, daemon, admin, home):
    odd = f"{home}/<i>a b #?%"
    admin.mkdir(odd)
    admin.set_policy(home, storage={"shards_from": 5000}, quota={"files": 9}, history={"keep": 172_800})
    sign_in(blank, daemon.origin, daemon.keys["carol"], "admin/policies")
    blank.get_by_label("Folder", exact=True).fill(f"{home}/missing")
    blank.keyboard.press("Enter")
    expect(blank.get_by_role("alert")).to_contain_text("does not exist")
    own = blank.get_by_role("table", name="Folders with their own policy")
    expect(row(own, home)).to_contain_text("Storage, History, Quota")
    own.get_by_role("link", name=home).click()
    expect(row(blank, "Keep deleted files for")).to_contain_text("2 daysThis folder")
    blank.get_by_role("link", name="<i>a b #?%/").click()
    expect(blank.get_by_role("heading", level=1)).to_have_text(f"Policy of {odd}")
    expect(row(blank, "Erasure-code files from")).to_contain_text(f"5 KB{home}")
    expect(row(quota_table(blank), "Maximum number of files")).to_contain_text(f"9{home}")
    expect(row(blank, "Move to S3 after")).to_contain_text("NeverDefault")
    assert_accessible_at_both_widths(blank)
    blank.get_by_role("link", name="Parent folder").click()
    expect(blank.get_by_role("heading", level=1)).to_have_text(f"Policy of {home}")


@pytest.mark.moto
def test_tiering_needs_no_warning_about_backups(blank, start_daemon):
    daemon = start_daemon(bucket_settings())
    daemon.client().stored("/folder/file")
    sign_in(blank, daemon.origin, daemon.keys["carol"], "admin/policies/folder")
    blank.get_by_text("Storage on more nodes").click()
    button(blank, "Edit storage").click()
    dialog(blank).get_by_label("Move to S3 after").fill("90 d")
    button(dialog(blank), "Estimate…").click()
    expect(button(blank, "Apply")).to_be_visible()
    expect(dialog(blank)).not_to_contain_text("backups")


def test_a_storage_change_is_estimated_first(blank, start_daemon, request):
    page_size = sized(50, policies.ESTIMATE_PAGE_SIZE)
    daemon = start_daemon(launcher=limited(policies, "ESTIMATE_PAGE_SIZE", page_size))
    admin, alice, home = Client(daemon.origin, daemon.keys["carol"]), daemon.client(), "/folder"
    request.addfinalizer(admin.close)
    alice.stored(f"{home}/large", os.urandom(120_000 - 10 * page_size))
    for number in range(page_size):
        alice.stored(f"{home}/small/{number}", bytes(10))
    sign_in(blank, daemon.origin, daemon.keys["carol"], f"admin/policies{home}")
    expect(blank.locator(".admin-part h2:visible")).to_have_text(
        ["History", "Expiry", "Quota", "Quota of each subfolder", "Access", "Publishing"]
    )
    assert "zone" not in blank.locator("main").inner_text().lower()
    blank.get_by_text("Storage on more nodes").click()
    button(blank, "Edit storage").click()
    dialog(blank).get_by_label("Move to S3 after").fill("90 d")
    button(dialog(blank), "Estimate…").click()
    expect(dialog(blank).get_by_role("alert")).to_contain_text("needs a bucket")
    assert_accessible_at_both_widths(blank)
    dialog(blank).get_by_label("Move to S3 after").fill("")
    dialog(blank).get_by_label("Zone failures").fill("2")
    blank.clock.set_fixed_time("2026-01-01")  # The estimate never runs out of time.
    button(dialog(blank), "Estimate…").click()
    expect(dialog(blank)).to_contain_text(f"Files{page_size + 1:,} files")
    expect(dialog(blank)).to_contain_text("120 KB now, 120 KB afterwards")
    expect(dialog(blank)).to_contain_text("Survive 2 needs 3 zones")
    assert_accessible_at_both_widths(blank)
    submit(blank, "Cancel")
    expect(dialog(blank).get_by_role("alert")).to_have_text("Nothing was changed.")
    assert admin.policy(home).storage == {}

    button(dialog(blank), "Estimate…").click()
    button(blank, "Apply").click()
    expect(row(blank, "Zone failures")).to_contain_text("2This folder")
    expect(blank.get_by_text("Survive 2 needs 3 zones")).to_be_visible()
    assert admin.policy(home).storage == {"survive": 2}

    button(blank, "Edit storage").click()
    dialog(blank).get_by_label("Zone failures").fill("")
    button(dialog(blank), "Estimate…").click()
    button(blank, "Apply").click()
    expect(row(blank, "Zone failures")).not_to_contain_text("This folder")
    assert admin.policy(home).storage == {}


def test_several_disks_show_the_storage_policy(blank, daemon):
    blank.route("**/v1/nodes", lambda route: route.fulfill(json={"nodes": [{"zone": "a"}, {"zone": "a"}]}))
    sign_in(blank, daemon.origin, daemon.keys["carol"], "admin/policies")
    expect(blank.locator(".admin-part h2:visible")).to_have_text(
        ["History", "Storage", "Quota", "Quota of each subfolder", "Access"]
    )


def quota_table(page, name="Quota"):
    return page.get_by_role("table", name=name, exact=True)


def test_a_quota_for_each_subfolder(blank, daemon, admin, home):
    admin.mkdir(f"{home}/eve")
    sign_in(blank, daemon.origin, daemon.keys["carol"], f"admin/policies{home}")
    button(blank, "Edit quota of each subfolder").click()
    dialog(blank).get_by_label("Maximum size").fill("500 MB")
    button(dialog(blank), "Save").click()
    expect(dialog(blank)).to_contain_text("are purged after a day")
    assert admin.policy(home).child_quota == {}
    button(blank, "Apply").click()
    expect(row(quota_table(blank, "Quota of each subfolder"), "Maximum size")).to_contain_text("500 MBThis folder")
    expect(row(quota_table(blank), "Maximum size")).to_contain_text("No limit")
    assert admin.policy(home).child_quota == {"bytes": 500_000_000}
    blank.get_by_role("link", name="eve/", exact=True).click()
    expect(row(quota_table(blank), "Maximum size")).to_contain_text(f"500 MB{home}, for each subfolder")


def test_history_quota_and_access(blank, start_daemon):
    node = start_daemon()
    node.client().stored("/backups/file")
    sign_in(blank, node.origin, node.keys["carol"], "admin/policies/backups")
    with Client(node.origin, node.keys["carol"]) as admin:
        button(blank, "Edit history").click()
        dialog(blank).get_by_label("Keep old versions").select_option("Yes")
        submit(blank, "Save")
        expect(blank.get_by_text("Overwrites has no effect while keep is 0")).to_be_visible()

        button(blank, "Edit history").click()
        dialog(blank).get_by_label("Purge when space is short").select_option("Yes")
        button(dialog(blank), "Save").click()
        expect(dialog(blank)).to_contain_text("Reduce the history?")
        button(blank, "Apply").click()
        expect(row(blank, "Purge when space is short")).to_contain_text("YesThis folder")
        admin.set_policy("/backups", history={"purgeable": None})
        blank.reload()

        button(blank, "Edit history").click()
        dialog(blank).get_by_label("Keep deleted files for").fill("30 d")
        dialog(blank).get_by_label("Firm retention").select_option("Yes")
        button(dialog(blank), "Save").click()
        expect(dialog(blank)).to_contain_text("Nobody can shorten the period")
        assert admin.policy("/backups").history == {"overwrites": True}
        button(blank, "Apply").click()
        expect(row(blank, "Firm retention")).to_contain_text("Yes")
        assert admin.policy("/backups").history == {"keep": 30 * 86_400, "overwrites": True, "firm": True}

        button(blank, "Edit history").click()
        dialog(blank).get_by_label("Keep deleted files for").fill("12h")
        button(dialog(blank), "Save").click()
        expect(dialog(blank)).to_contain_text("Reduce the history?")
        button(blank, "Apply").click()
        expect(blank.get_by_text("Firm retention of 30 days applies until")).to_be_visible()

        blank.get_by_role("button", name="Edit quota", exact=True).click()
        dialog(blank).get_by_label("Maximum size").fill("2 GB")
        submit(blank, "Save")
        expect(row(quota_table(blank), "Maximum size")).to_contain_text("2 GBThis folder")
        assert admin.policy("/backups").effective_quotas == {"/backups": {"bytes": 2 * 10**9, "files": None}}

        for choice, shown, status in (("No", "NoThis folder", 403), ("Inherit", "YesDefault", 201)):
            button(blank, "Edit access").click()
            dialog(blank).get_by_label("Others may create").select_option(label=choice)
            submit(blank, "Save")
            expect(row(blank, "Others may create")).to_contain_text(shown)
            assert node.client("bob").request("PUT", "/v1/files/backups/new", b"x").status == status


def test_searching_a_large_tree_in_steps(blank, daemon, admin, home):
    """The first responses are replaced by empty pages, as in a tree with many entries."""
    admin.set_policy(home, quota={"files": 9})
    blank.route("**/v1/policies*", lambda route: route.fulfill(json={"policies": [], "next_cursor": "x"}))
    sign_in(blank, daemon.origin, daemon.keys["carol"], "admin/policies")
    expect(blank.get_by_text("Only a part of the tree has been searched")).to_be_visible()
    blank.unroute_all()
    blank.route("**/v1/policies?cursor=x", lambda route: route.continue_(url=f"{daemon.origin}/v1/policies"))
    button(blank, "Search further").click()
    expect(row(blank.get_by_role("table", name="Folders with their own policy"), home)).to_contain_text("Quota")
    expect(button(blank, "Search further")).to_have_count(0)


def test_a_webhook_with_filters(blank, start_daemon):
    node = start_daemon(LOOPBACK)
    with closing(Receiver()) as receiver, Client(node.origin, node.keys["carol"]) as admin:
        sign_in(blank, node.origin, node.keys["carol"], "admin/webhooks")
        button(blank, "Add webhook").click()
        dialog(blank).get_by_label("URL").fill(receiver.url)
        dialog(blank).get_by_label("Names").fill("*.mp4")
        for label in ("Created", "Modified", "Attributes changed", "Moved", "Deleted"):
            dialog(blank).get_by_label(label).uncheck()
        button(dialog(blank), "Add").click()
        expect(dialog(blank).get_by_role("alert")).to_contain_text("at least one")
        dialog(blank).get_by_label("Created").check()
        assert_accessible_at_both_widths(blank)
        submit(blank, "Add")
        submit(blank, "Done")
        expect(row(blank, receiver.url)).to_contain_text("Changes in / to *.mp4 (created)")
        assert [(each.name, each.kinds) for each in admin.webhooks()] == [("*.mp4", ("created",))]


def test_webhooks(blank, start_daemon):
    node = start_daemon({**LOOPBACK, "auth": {"key_secret": "a secret for the webhooks' keys"}})
    with closing(Receiver()) as receiver, Client(node.origin, node.keys["carol"]) as admin:

        def wait_for_state(state, backlog):
            eventually(lambda: [(each.state, each.backlog) for each in admin.webhooks()] == [(state, backlog)])
            button(blank, "Refresh").click()
            expect(row(blank, receiver.url)).to_contain_text(state.capitalize())
            expect(row(blank, receiver.url).get_by_role("cell").nth(2)).to_have_text(str(backlog))

        admin.mkdir("/docs")
        sign_in(blank, node.origin, node.keys["carol"], "admin/webhooks")
        button(blank, "Add webhook").click()
        dialog(blank).get_by_label("URL").fill(receiver.url.replace("http", "ftp"))
        button(dialog(blank), "Add").click()
        expect(dialog(blank).get_by_role("alert")).to_contain_text("http")
        dialog(blank).get_by_label("URL").fill(receiver.url)
        dialog(blank).get_by_label("Folder").fill("/docs")
        submit(blank, "Add")
        secret = dialog(blank).get_by_label("Signing secret").input_value()
        submit(blank, "Done")
        assert secret not in blank.content()

        button(blank, "Test").click()
        expect(blank.get_by_text("The test message was delivered")).to_be_visible()
        Webhook(secret).verify(receiver.requests[0].body, receiver.requests[0].headers)

        receiver.status = 500
        button(blank, "Test").click()
        expect(row(blank, receiver.url)).to_contain_text("Test failed")
        receiver.status = 410
        node.client("carol").stored("/docs/file")
        wait_for_state("disabled", 1)
        expect(row(blank, receiver.url).get_by_role("cell").nth(1)).to_contain_text("410")
        assert_accessible_at_both_widths(blank)
        receiver.status = 204
        button(blank, "Enable").click()
        wait_for_state("active", 0)

        button(blank, "Delete").click()
        submit(blank, "Delete")
        expect(blank.get_by_text("No webhooks.")).to_be_visible()
        assert not admin.webhooks()


def test_expiry(blank, start_daemon):
    node = start_daemon()
    for name in ("a", "b"):
        node.client().stored(f"/scratch/sub/{name}")
    sign_in(blank, node.origin, node.keys["carol"], "admin/policies/scratch")
    with Client(node.origin, node.keys["carol"]) as admin:
        expect(row(blank, "Delete files after")).to_contain_text("NeverDefault")
        button(blank, "Edit expiry").click()
        dialog(blank).get_by_label("Delete files after").fill("10 min")
        button(dialog(blank), "Save").click()
        expect(dialog(blank)).to_contain_text("2 existing files will be deleted in 10 min")
        assert admin.policy("/scratch").expire_after == 0
        button(blank, "Apply").click()
        expect(row(blank, "Delete files after")).to_contain_text("This folder (carol, ")
        assert admin.policy("/scratch").expire_after == 600
        assert_accessible_at_both_widths(blank)

        button(blank, "Edit expiry").click()
        dialog(blank).get_by_label("Delete files after").fill("")
        submit(blank, "Save")
        expect(row(blank, "Delete files after")).to_contain_text("NeverDefault")
