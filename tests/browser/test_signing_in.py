"""The second factor, sessions and invitations, from the admin console to the account page."""

import json
import time
from datetime import UTC, datetime, timedelta
from urllib.parse import urlsplit

import pyotp
import pytest
from playwright.sync_api import expect

from tests.browser.test_admin_accounts import submit
from tests.browser.test_admin_health import assert_accessible_at_both_widths, row
from tests.support.browser import button, dialog, sign_in, visit, window

pytestmark = pytest.mark.timeout(240)

PASSWORD = "her own password"


def enter_password(page, user, password=PASSWORD):
    page.fill("#user", user)
    page.fill("#password", password)
    page.keyboard.press("Enter")


def enter_code(page, code):
    page.fill("#code", code)
    page.keyboard.press("Enter")


def test_an_invitation(browser, blank, daemon, admin):
    sign_in(blank, daemon.origin, daemon.keys["carol"], "admin/users")
    button(blank, "Add user").click()
    dialog(blank).get_by_label("User name").fill("ida@example.org")
    dialog(blank).get_by_label("Maximum size").fill("500GiB")
    dialog(blank).get_by_label("Add to a new group").fill("idas")
    assert_accessible_at_both_widths(blank)
    submit(blank, "Add")
    first = dialog(blank).get_by_label("Invitation link").input_value()
    assert_accessible_at_both_widths(blank)
    submit(blank, "Done")
    expect(row(blank, "ida@")).to_contain_text("0 bytes of 500 GiB")
    account = admin.account("ida@example.org")
    assert (account.is_restricted, account.groups, account.stored_keys) == (True, ["idas"], 0)
    button(row(blank, "ida@"), "Credentials").click()
    button(blank, "Replace link").click()
    second = dialog(blank).get_by_label("Invitation link").input_value()
    submit(blank, "Done")
    assert_accessible_at_both_widths(blank)

    with window(browser) as page:
        visit(page, f"{daemon.origin}/#{urlsplit(first).fragment}")
        expect(page.get_by_role("alert")).to_contain_text("ask an administrator for a new one")
        assert_accessible_at_both_widths(page)
        page.goto(f"{daemon.origin}/#{urlsplit(second).fragment}")
        expect(page.get_by_label("Your user name")).to_have_value("ida@example.org")
        page.get_by_label("New password").fill(PASSWORD)
        page.get_by_label("Repeat it").fill("a typo")
        page.keyboard.press("Enter")
        expect(page.get_by_role("alert")).to_have_text("The passwords differ.")
        assert_accessible_at_both_widths(page)
        page.get_by_label("Repeat it").fill(PASSWORD)
        page.keyboard.press("Enter")
        expect(page.locator("#account")).to_have_text("ida@example.org")
        assert urlsplit(page.url).fragment.startswith("/home/ida")
    assert second.rpartition(".")[2] not in daemon.log_text()


def test_an_invitation_ends_the_session_of_another_user(blank, daemon, admin):
    for user in ("max", "nia"):
        admin.add_user(user)
    admin.set_password("max", PASSWORD)
    visit(blank, daemon.origin)
    enter_password(blank, "max")
    expect(blank.locator("#account")).to_have_text("max")
    page = blank.context.new_page()
    visit(page, f"{daemon.origin}/#{urlsplit(admin.invite('nia').url).fragment}")
    expect(page.locator("main")).to_contain_text("This invitation is for nia, but max is signed in here")
    assert_accessible_at_both_widths(page)
    assert len(admin.sessions("max")) == 1
    button(page, "Sign out and continue").click()
    for label in ("New password", "Repeat it"):
        page.get_by_label(label).fill(PASSWORD)
    page.keyboard.press("Enter")
    expect(page.locator("#account")).to_have_text("nia")
    assert not admin.sessions("max")


def test_a_user_with_a_password_and_a_step_that_fails(blank, daemon, admin):
    admin.add_to_group("jons")
    admin.add_user("joy", admin=True)
    admin.set_password("joy", PASSWORD)
    visit(blank, f"{daemon.origin}/#admin/users")
    enter_password(blank, "joy")
    button(blank, "Add user").click()
    dialog(blank).get_by_label("User name").fill("jon")
    dialog(blank).get_by_label("Signs in with").select_option("password")
    dialog(blank).get_by_label("Password", exact=True).fill(PASSWORD)
    dialog(blank).get_by_label("jons").check()
    dialog(blank).get_by_label("Add to a new group").fill("not a name")
    button(blank, "Add").click()
    expect(dialog(blank).get_by_role("alert")).to_contain_text("A group's name can have only")
    assert "jon" not in [each.id for each in admin.users()]
    dialog(blank).get_by_label("Add to a new group").fill("refused")
    refusal = {"code": "BAD_REQUEST", "message": "not now"}
    blank.route(
        "**/v1/groups",
        lambda route: (
            route.fulfill(status=400, json=refusal)
            if "refused" in (route.request.post_data or "")
            else route.fallback()
        ),
    )
    button(blank, "Add").click()
    blank.get_by_label("Your password").fill(PASSWORD)
    button(blank, "Confirm").click()
    expect(blank.get_by_role("alert")).to_contain_text("Group refused: not now")
    assert admin.account("jon").groups == ["jons"]
    assert admin.sign_in("jon", PASSWORD)


def test_a_second_factor(browser, blank, daemon, admin):
    page = blank
    admin.add_user("kim")
    admin.set_password("kim", PASSWORD)
    visit(page, f"{daemon.origin}/#account")
    expect(page.locator("#user")).to_be_focused()
    assert page.locator("form").count() == 1
    assert_accessible_at_both_widths(page)
    enter_password(page, "kim")
    button(page, "Set up").click()
    app = pyotp.TOTP(page.inner_text("#totp-secret").replace(" ", ""))
    page.get_by_label("Six-digit code").fill("12345")
    page.get_by_label("Current password").fill(PASSWORD)
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("The code is incorrect")
    assert_accessible_at_both_widths(page)
    page.get_by_label("Six-digit code").fill(app.now())
    page.get_by_label("Also revoke all stored keys").check()
    submit(page, "Turn on")
    codes = page.get_by_role("textbox", name="Recovery codes").input_value().split()
    assert_accessible_at_both_widths(page)
    with page.expect_download() as download:
        page.get_by_role("link", name="Download").click()
    assert download.value.path().read_text().split()[-10:] == codes
    submit(page, "Done")
    expect(page.get_by_text("10 recovery codes left")).to_be_visible()
    expect(page.get_by_text("No stored keys.")).to_be_visible()

    button(page, "Change password").click()
    page.get_by_label("Current password").fill(PASSWORD)
    for label in ("New password", "Repeat it"):
        page.get_by_label(label).fill("the second one")
    submit(page, "Save")
    page.reload()
    expect(page.get_by_text("This session")).to_be_visible()
    assert_accessible_at_both_widths(page)

    for code in (app.at(time.time() + 30), codes[0]):
        page.click("#sign-out")
        enter_password(page, "kim", "the second one")
        enter_code(page, "wrong")
        expect(page.get_by_role("alert")).to_contain_text("The code is incorrect")
        assert_accessible_at_both_widths(page)
        enter_code(page, code)
        page.click("#account")
    expect(page.get_by_text("9 recovery codes left")).to_be_visible()
    button(page, "New API key").click()
    button(page, "Create").click()
    page.get_by_label("Your password").fill("the second one")
    enter_code(page, "wrong")
    expect(dialog(page).get_by_role("alert")).to_contain_text("The code is incorrect")
    assert admin.account("kim").stored_keys == 0
    enter_code(page, codes[1])
    button(page.get_by_role("dialog", name="Key created"), "Close").click()
    assert admin.account("kim").stored_keys == 1
    expect(page.get_by_text("8 recovery codes left")).to_be_visible()
    button(page, "New recovery codes").click()
    page.get_by_label("Current password").fill("the second one")
    submit(page, "Create")
    codes = page.get_by_role("textbox", name="Recovery codes").input_value().split()
    page.go_back()
    expect(page.locator("main")).not_to_contain_text("My account")
    page.go_forward()
    expect(page.locator("main")).to_contain_text("My account")
    page.keyboard.press("Escape")
    button(dialog(page), "Close").click()
    expect(dialog(page)).to_contain_text("Close the recovery codes?")
    submit(page, "Cancel")
    submit(page, "Done")
    expect(page.get_by_text("10 recovery codes left")).to_be_visible()

    page.goto(f"{daemon.origin}/#{urlsplit(admin.invite('kim').url).fragment}")
    for label in ("New password", "Repeat it"):
        page.get_by_label(label).fill("the second one")
    enter_code(page, codes[0])
    page.click("#account")

    with window(browser) as console:
        sign_in(console, daemon.origin, daemon.keys["carol"], "admin/users")
        button(row(console, "kim"), "Credentials").click()
        button(console, "Reset second factor").wait_for()
        assert_accessible_at_both_widths(console)
        button(console, "Reset second factor").click()
        submit(console, "Reset")
        expect(dialog(console)).to_contain_text("No sessions")
    page.reload()
    enter_password(page, "kim", "the second one")
    button(page, "Set up").click()
    page.get_by_label("Six-digit code").fill(pyotp.TOTP(page.inner_text("#totp-secret").replace(" ", "")).now())
    page.get_by_label("Current password").fill("the second one")
    submit(page, "Turn on")
    codes = page.get_by_role("textbox", name="Recovery codes").input_value().split()
    submit(page, "Done")
    button(page, "Turn off").click()
    page.get_by_label("Current password").fill("the second one")
    button(dialog(page), "Turn off").click()
    enter_code(page, codes[0])
    page.wait_for_selector("text=The second factor is off.")
    assert not admin.login_of("kim").has_second_factor


def test_sessions(blank, daemon, admin):
    lou = daemon.client(None)
    headers = {"Authorization": f"Bearer {admin.add_user('lou').key}"}
    order = json.dumps({"path": "/home/lou", "kind": "download", "expiry_seconds": 600}).encode()
    assert lou.request("POST", "/v1/links/generate", order, headers).status == 201
    admin.set_password("lou", PASSWORD)
    credentials = json.dumps({"user": "lou", "password": PASSWORD}).encode()
    for agent in ("Mozilla/5.0 (iPhone) Safari/604.1", "curl/8"):
        daemon.client(None).request("POST", "/v1/login", credentials, {"User-Agent": agent})
    visit(blank, f"{daemon.origin}/#account")
    blank.check("#stay")
    enter_password(blank, "lou")
    expect(row(blank, "This session")).to_contain_text("Chrome on Linux")
    assert_accessible_at_both_widths(blank)
    button(row(blank, "Safari on iPhone"), "End").click()
    expect(row(blank, "Safari on iPhone")).to_have_count(0)
    button(blank, "End all other sessions").click()
    blank.get_by_label("Also end all links").check()
    submit(blank, "End sessions")
    assert lou.request("GET", "/v1/links", None, headers).json()["links"] == []
    expect(row(blank, "curl")).to_have_count(0)
    expect(row(blank, "This session")).to_be_visible()
    (session,) = admin.sessions("lou")
    assert session.expires_at > datetime.now(UTC) + timedelta(days=29)


def test_who_may_publish(blank, daemon, admin):
    admin.write("/press/a.txt", b"text")
    sign_in(blank, daemon.origin, daemon.keys["carol"], "admin/policies/press")
    for choice, expected in (("writers", "writers"), ("", None)):
        button(blank, "Edit publishing").click()
        dialog(blank).get_by_label("Who may publish").select_option(choice)
        assert_accessible_at_both_widths(blank)
        submit(blank, "Save")
        expect(row(blank, "Who may publish")).to_contain_text(expected or "The server's setting")
        assert admin.policy("/press").may_publish == expected
    assert blank.get_by_text("needs 2 zones").count() == 0


def test_a_quota_keeps_its_unit(blank, daemon):
    blank.goto(daemon.origin)
    cases = {
        (3 << 29, 500 << 30): "1.5 GiB of 500 GiB",
        (5, 1500 << 30): "5 bytes of 1,500 GiB",
        (10**9, 500 * 10**9): "1 GB of 500 GB",
        (0, 64_000): "0 bytes of 64 KB",
        (0, 0): "0 bytes of 0 bytes",
    }
    script = "async (pair) => (await import('/page/account/quota.js')).usageText(...pair)"
    assert {pair: blank.evaluate(script, list(pair)) for pair in cases} == cases
