"""Display names in the web UI, and the fields that a phone must not correct."""

from urllib.parse import urlsplit

from playwright.sync_api import expect

from callfs.client import Client
from tests.browser.test_admin_accounts import submit
from tests.browser.test_admin_health import row
from tests.browser.test_sharing import share
from tests.support.browser import DESKTOP, PHONE, button, dialog, entry, sign_in, window


def assert_verbatim(field):
    for name, value in (("autocapitalize", "none"), ("autocorrect", "off"), ("spellcheck", "false")):
        expect(field).to_have_attribute(name, value)


def test_from_the_console_to_the_account_page(browser, blank, start_daemon):
    node = start_daemon()
    sign_in(blank, node.origin, node.keys["carol"], "admin/users")
    button(blank, "Add user").click()
    blank.get_by_label("User name").fill("Zoë")
    button(dialog(blank), "Add").click()
    expect(dialog(blank).get_by_role("alert")).to_contain_text("display name")
    blank.get_by_label("User name").fill("zoe")
    blank.get_by_label("Display name").fill("Zoë")
    submit(blank, "Add")
    link = blank.get_by_label("Invitation link").input_value()
    submit(blank, "Done")
    button(row(blank, "Zoë (zoe)"), "Edit").click()
    blank.get_by_label("Display name").fill("Zoë M")
    submit(blank, "Save")
    expect(row(blank, "Zoë M (zoe)")).to_be_visible()
    with window(browser, viewport=PHONE) as page:
        page.goto(node.origin)
        assert_verbatim(page.get_by_label("User name"))
        page.goto(f"{node.origin}/#{urlsplit(link).fragment}")
        expect(page.get_by_label("Display name")).to_have_value("Zoë M")
        page.get_by_label("Display name").fill("Zoë Müller")
        for label in ("New password", "Repeat it"):
            page.get_by_label(label).fill("long enough")
        button(page, "Save and sign in").click()
        page.get_by_role("link", name="Account", exact=True).click()
        page.set_viewport_size(DESKTOP)
        expect(page.locator("#account")).to_have_text("Zoë Müller")
        for text, shown in (("<b>Zoë</b>", "<b>Zoë</b>"), ("", "zoe")):
            button(page, "Change display name").click()
            page.get_by_role("textbox", name="Display name").fill(text)
            submit(page, "Save")
            expect(page.locator("#account")).to_have_text(shown)


def test_sharing_shows_both_names(blank, start_daemon):
    node = start_daemon()
    with Client(node.origin, node.keys["carol"]) as admin, Client(node.origin, node.keys["alice"]) as alice:
        admin.add_user("zoe", display_name="Zoë Müller")
        admin.add_user("mallory", display_name="Zoë (zoe)")
        alice.set_display_name("Alice Ång")
        node.client().stored("/d/box/old.txt")
        admin.set_policy("/d", history={"keep": 3600})
        alice.remove("/d/box/old.txt")
    sign_in(blank, node.origin, node.keys["alice"], "/d")
    expect(entry(blank, "box").locator(".owner")).to_have_text("Alice Ång (alice)")
    share(blank, "box")
    picker, options = blank.get_by_label("Add a person or group"), dialog(blank).locator("[role=option] > bdi")
    assert_verbatim(picker)
    picker.fill("Zoë")
    expect(options).to_have_text(["Zoë Müller (zoe)", "Zoë [zoe] (mallory)"])
    picker.fill("Zoë Müller")
    blank.keyboard.press("Enter")
    expect(dialog(blank).get_by_role("alert")).to_contain_text("Choose the person from the suggestions")
    picker.fill("muller")
    options.click()
    expect(picker).to_have_value("zoe")
    button(blank, "Grant access").click()
    expect(blank.get_by_label("Access", exact=True)).to_contain_text("Zoë Müller (zoe)Can view")
    blank.goto(f"{node.origin}/#trash")
    blank.get_by_label("Search the trash").fill("box old")
    expect(blank.get_by_text("by Alice Ång (alice)")).to_be_visible()
