"""Finding things in the web UI, and returning to them."""

import json

import pytest
from playwright.sync_api import expect

from tests.browser.samples import MARKUP_NAME, picture
from tests.browser.test_files import shows
from tests.support.accessibility import assert_accessible
from tests.support.browser import PHONE, button, choose, entry, select, sign_in, wait_for

TOP = "document.getElementById('list').scrollTop"


@pytest.fixture
def node(start_daemon):
    """A node without the public folders of other tests, which are shared with everybody."""
    return start_daemon(secure=True)


@pytest.fixture
def member(blank, node):
    """The first screen of a new, restricted user, with whom alice shares one folder."""
    alice = node.client("alice")
    key = (
        node.client("carol").request("POST", "/v1/users", b'{"user": "dana", "is_restricted": true}').json()["key"]
    )
    alice.stored("/box/Family/2024/Re\u0301sume\u0301 final.txt", b"text")
    alice.stored("/box/resume of alice.txt")
    assert alice.request("PATCH", "/v1/grants/box/Family", b'{"grants": {"user:dana": "write"}}').status == 200
    sign_in(blank, node.origin, key)
    blank.wait_for_selector("text=This folder is empty")
    return blank


def test_the_first_screen_leads_to_shared_folders(member):
    expect(member.locator("#no-entries")).to_contain_text("Drop files here")
    expect(member.get_by_label("Shared folders")).to_have_text("FamilyCan edit · from alice")
    assert_accessible(member)
    member.locator("#menu").get_by_role("link", name="Family").click()
    entry(member, "2024").click()
    expect(member.locator("#trail a")).to_have_text(["Shared", "Family", "2024"])
    expect(member.locator("#menu [aria-current]")).to_have_text("Family")
    member.click("#shared")
    expect(member.locator("main li")).to_have_count(1)


def test_one_search_covers_everything_that_is_readable(member):
    member.fill("#search", "2024 “resume FINAL”")
    member.keyboard.press("Enter")
    shows(member, "Re\u0301sume\u0301 final.txt")
    member.fill("#search", "resume")
    member.keyboard.press("Enter")
    member.wait_for_url("**search=resume")
    shows(member, "Re\u0301sume\u0301 final.txt")
    member.get_by_role("option").click(button="right")
    choose(member, "Show in folder")
    expect(member.locator("#trail a").last).to_have_text("2024")
    expect(member.get_by_role("option")).to_have_attribute("aria-selected", "true")
    for text, count in (("nothing", 0), ("final résumé", 1)):
        member.fill("#search", text)
        expect(member.get_by_role("option")).to_have_count(count)


def test_recent_files(member, node):
    member.click("#recent")
    shows(member, "Re\u0301sume\u0301 final.txt")
    node.client("alice").stored("/box/Family/z.png", picture())
    shows(member, "z.png", "Re\u0301sume\u0301 final.txt")
    assert_accessible(member)
    entry(member, "z.png").click()
    button(member, "Next").click()
    expect(member.locator("#viewer pre")).to_have_text("text")
    member.keyboard.press("Escape")
    expect(member.locator("#trail")).to_have_text("Recent")


def test_the_view_the_order_and_the_position_are_remembered(page, alice, home):
    for number in range(60):
        alice.stored(f"{home}/{number}/a", b"")
    alice.stored(f"{home}/17/b", b"")
    page.wait_for_selector("text=60 items")
    page.click("[data-sort=name]")
    page.evaluate(f"{TOP} = 1800")
    entry(page, "17").click()
    shows(page, "b", "a")
    for step in (page.go_back, page.reload):
        step()
        page.wait_for_selector("text=60 items")
        wait_for(page, lambda: page.evaluate(TOP) == 1800)
        expect(entry(page, "17")).to_be_in_viewport()
    button(page, "Grid view").click()
    expect(entry(page, "17")).to_be_in_viewport()
    expect(page.locator("#sort")).to_have_text("Name, Z to A")


def test_system_files_are_hidden_but_counted(page, alice, home):
    for name in (".DS_Store", "._a.jpg", ".sync-markers/a", ".env"):
        alice.stored(f"{home}/{name}")
    shows(page, ".env")
    button(page, "Show 3 system files").click()
    expect(page.get_by_role("option")).to_have_count(4)


def test_formats_have_their_own_icons(page, alice, home):
    names = ("a.zip", "b.docx", "c.xlsx", "d.pptx", "e.pdf", "f.txt", "g.py", "h.mp3", "i.bin", "j/file")
    for name in names:
        alice.stored(f"{home}/{name}")
    expect(page.locator(".entry .file-icon")).to_have_count(len(names))
    assert len(
        {each.get_attribute("fill") for each in page.locator(".entry .file-icon :first-child").all()}
    ) == len(names)


def test_labels_fit_on_small_phones_and_tiles_name_their_folder(blank, daemon, alice, home):
    folders = [f"{home}/Taxes/{year}" for year in (2023, 2024)]
    for folder in folders:
        alice.stored(f"{folder}/tax-return.pdf")
    sign_in(blank, daemon.origin, daemon.keys["carol"], home)
    entry(blank, "Taxes").wait_for()
    clipped = "all => all.filter(each => each.scrollWidth > each.clientWidth).map(each => each.textContent)"
    for width in (390, 320):
        blank.set_viewport_size(PHONE | {"width": width})
        expect(button(blank, "More")).to_be_visible()
        boxes = blank.locator("#menu, #menu > a span, [role=toolbar], [role=toolbar] .tool")
        assert boxes.evaluate_all(clipped) == []
    button(blank, "Grid view").click()
    blank.fill("#search", "tax-return")
    blank.keyboard.press("Enter")
    expect(blank.locator(".grid .place")).to_have_text(folders)


def test_a_phone_has_labels_dates_and_sorting(page, alice, home):
    alice.stored(f"{home}/{MARKUP_NAME}/a.txt", b"1")
    alice.stored(f"{home}/{MARKUP_NAME}/b.txt", b"22")
    page.set_viewport_size(PHONE)
    entry(page, MARKUP_NAME).click()
    expect(entry(page, "a.txt").locator("time")).to_be_visible()
    page.click("#sort")
    assert_accessible(page)
    choose(page, "Newest first")
    shows(page, "b.txt", "a.txt")
    for names in ([], ["a.txt"]):
        select(page, *names)
        labels = page.get_by_role("toolbar").locator(".tool:not(.compact) span").all()
        assert len(labels) >= 4
        for label in labels:
            expect(label).to_be_in_viewport(ratio=1)
            assert label.bounding_box()["width"] > 20
    button(page, "More").click()
    choose(page, "Rename")
    page.keyboard.type("c\n")
    shows(page, "b.txt", "c.txt")
    page.get_by_role("link", name="Up to").click()
    shows(page, MARKUP_NAME)


def test_the_manifest_makes_it_installable(page, daemon):
    browser = page.context.new_cdp_session(page)
    found = browser.send("Page.getAppManifest")
    assert found["errors"] == []
    assert found["manifest"]["startUrl"] == f"{daemon.origin}/"
    size = (
        "async (src) => { const image = new Image(); image.src = src; await image.decode(); return image.width; }"
    )
    icons = [each for each in json.loads(found["data"])["icons"] if each["type"] == "image/png"]
    assert [page.evaluate(size, f"page/{each['src']}") for each in icons] == [192, 512]
