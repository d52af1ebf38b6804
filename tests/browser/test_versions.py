"""Previews of earlier versions. ``test_trash.py`` covers their download."""

import re

import pytest
from playwright.sync_api import expect

from tests.browser.samples import picture
from tests.support.accessibility import assert_accessible
from tests.support.browser import button, dialog, select


@pytest.fixture(autouse=True)
def _history(admin, home):
    admin.set_policy(home, history={"keep": 600, "overwrites": True})


def show_versions(page, alice, path, contents):
    for content in contents:
        alice.put(path, content)
    select(page, path.rpartition("/")[2])
    button(page, "Details").click()
    versions = page.get_by_label("Versions").get_by_role("listitem")
    expect(versions).to_have_count(len(contents) - 1)
    return versions


def test_versions_of_one_minute_can_be_told_apart(page, alice, home):
    versions = show_versions(page, alice, f"{home}/a.txt", [b"<b>1", b"<b>2", b"<b>3"])
    expect(versions).to_contain_text(["Previous version", "2 versions ago"])
    button(versions.last, "Preview").click()
    expect(dialog(page).locator("pre")).to_have_text("<b>1")
    assert_accessible(page)
    button(dialog(page), "Restore").click()
    question = page.get_by_role("dialog", name="Restore this version?")
    expect(question).to_contain_text("2 versions ago")
    button(question, "Restore").click()
    expect(page.locator("dialog")).to_have_count(0)
    assert alice.content(f"{home}/a.txt") == b"<b>1"


def test_preview_of_a_picture(page, alice, home):
    versions = show_versions(page, alice, f"{home}/a.png", [picture(300, 200), picture(5, 5)])
    button(versions, "Preview").click()
    expect(dialog(page).locator("img")).to_have_js_property("naturalWidth", 300)


def test_preview_of_a_pdf_leaves_its_width_to_the_page(page, alice, home):
    page.evaluate("void Object.defineProperty(navigator, 'pdfViewerEnabled', {value: true})")
    versions = show_versions(page, alice, f"{home}/a.pdf", [b"%PDF-1.4 old", b"%PDF-1.4 new"])
    button(versions, "Preview").click()
    expect(dialog(page).locator("iframe")).to_have_attribute("src", re.compile("^blob:.*#navpanes=0$"))
