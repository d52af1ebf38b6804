"""Acting on files through menus, the select-all box and dragging."""

from playwright.sync_api import expect

from tests.browser.samples import MARKUP_NAME
from tests.browser.test_files import shows
from tests.support.accessibility import assert_accessible
from tests.support.browser import button, choose, dialog, entry, select


def test_a_row_has_a_menu(page, alice, bob, home):
    alice.stored(f"{home}/{MARKUP_NAME}")
    bob.stored(f"{home}/theirs")
    entry(page, "theirs").locator(".more").click()
    expect(page.get_by_role("menuitem")).to_have_text(["Download", "Share", "Copy", "Details"])
    assert_accessible(page)
    page.mouse.click(5, 400)
    entry(page, MARKUP_NAME).click(button="right")
    expect(page.get_by_role("menu", name=MARKUP_NAME)).to_be_in_viewport(ratio=1)
    choose(page, "Details")
    expect(page.locator("#details h2")).to_have_text(MARKUP_NAME)


def test_the_menu_of_a_selected_row_applies_to_the_selection(page, alice, home):
    for name in "abc":
        alice.stored(f"{home}/{name}")
    shows(page, "a", "b", "c")
    page.get_by_label("Select all").check()
    select(page, "c")
    expect(page.get_by_label("Select all")).to_have_js_property("indeterminate", True)
    entry(page, "c").click(button="right")
    choose(page, "Delete")
    expect(dialog(page)).to_contain_text("Delete c?")
    page.keyboard.press("Escape")
    entry(page, "a").click(button="right")
    choose(page, "Delete")
    button(dialog(page), "Delete").click()
    shows(page, "c")


def test_the_background_and_the_keyboard_open_menus(page, home):
    page.locator("#list").click(button="right")
    choose(page, "New folder")
    page.keyboard.type("box\n")
    shows(page, "box")
    expect(page.locator("dialog")).to_have_count(0)
    for key in ("Shift+F10", "ArrowDown", "ArrowDown", "Enter"):
        page.keyboard.press(key)
    page.keyboard.type("crate\n")
    shows(page, "crate")


def test_the_open_folder_can_be_shared(page, home):
    button(page, "Share").click()
    expect(dialog(page)).to_contain_text(f"Share {home[1:]}")


def test_dragging_moves(page, alice, home):
    for name in ("box/inner", "a", "b", "c"):
        alice.stored(f"{home}/{name}", name.encode())
    select(page, "a", "b")
    entry(page, "a").drag_to(entry(page, "c"))
    entry(page, "a").drag_to(entry(page, "box"))
    shows(page, "box", "c")
    entry(page, "box").click()
    entry(page, "inner").drag_to(page.locator("#trail").get_by_role("link", name=home[1:]))
    shows(page, "a", "b")
    assert alice.content(f"{home}/inner") == b"box/inner"
