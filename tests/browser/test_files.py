"""Listing, searching and managing files in the web UI."""

import re
from zipfile import ZipFile

import pytest
from playwright.sync_api import expect

from tests.browser.samples import MARKUP_NAME, picture
from tests.browser.screenshot import take_screenshots
from tests.support.accessibility import assert_accessible
from tests.support.browser import (
    DESKTOP,
    PHONE,
    button,
    dialog,
    entry,
    select,
    sign_in,
    use_served_modules,
    wait_for,
)


def shows(page, *names):
    expect(page.locator(".entry .name")).to_have_text(list(names))


def offered(page):
    return [each.get_attribute("title") for each in page.get_by_role("toolbar").get_by_role("button").all()]


def test_live_updates(page, alice, bob, home):
    bob.stored(f"{home}/10.txt")
    alice.stored(f"{home}/9.txt")
    alice.stored(f"{home}/box/deep/a")
    shows(page, "box", "9.txt", "10.txt")
    assert entry(page, "10.txt").locator(".owner").inner_text() == "bob"
    select(page, "9.txt", "box")
    alice.patch(f"{home}/9.txt", destination=f"{home}/box/9.txt")
    shows(page, "box", "10.txt")
    expect(page.get_by_role("toolbar")).to_contain_text("1 selected")
    bob.stored(f"{home}/10.txt", bytes(2000))
    expect(entry(page, "10.txt")).to_contain_text("2 KB")
    alice.patch(f"{home}/box", mode="0700")
    expect(entry(page, "box")).to_contain_text("private")
    alice.patch(home, name=home[1:] + "-moved")
    expect(page.get_by_role("alert")).to_contain_text("does not exist")
    shows(page)


def test_live_updates_continue_after_a_gap_in_the_feed(page, alice, home):
    page.route(re.compile("/v1/changes/.*cursor="), lambda route: route.fulfill(status=410, body="{}"), times=1)
    with page.expect_response(lambda response: response.status == 410):
        alice.stored(f"{home}/a")
    for names in ("ab", "abc"):
        alice.stored(f"{home}/{names[-1]}")
        shows(page, *names)


def test_listing_works_without_the_feed(page, alice, home):
    alice.stored(f"{home}/a")
    page.route("**/v1/changes/**", lambda route: route.fulfill(status=503, body="{}"))
    page.reload()
    shows(page, "a")


def test_failed_listing_is_retried(page, alice, home):
    page.route("**/v1/directories/**", lambda route: route.fulfill(status=503, body="{}"), times=1)
    alice.stored(f"{home}/a")
    shows(page, "a")
    expect(page.get_by_role("alert")).to_have_count(0)


@pytest.mark.parametrize("fragment", ["/../files{}", "/%2E%2E%2Ffiles{}", "trash/../files{}", "/?view=/../users"])
def test_dot_segments_reach_no_other_route(page, daemon, bob, home, fragment):
    """Otherwise a stored file could pose as a listing, with names that hide the paths that they act on."""
    forged = bob.stored(f"{home}/listing", b'{"items": [], "actions": []}')
    with page.expect_response(lambda response: response.status == 404 or "/history/" in response.url) as found:
        page.goto(f"{daemon.origin}/#{fragment.format(forged)}")
    assert re.search(r"/v1/(directories|history)/files/|/v1/files/users$", found.value.url)


def test_path_prefix(blank, start_daemon):
    """Behind a proxy that serves CallFS below a prefix, every request has that prefix."""
    node = start_daemon()
    node.client().stored("/box/a.md", b"# Title")
    base, urls = f"{node.origin}/store", []
    blank.on("request", lambda request: urls.append(request.url))
    blank.route(f"{base}/**", lambda route: route.continue_(url=route.request.url.replace(base, node.origin)))
    use_served_modules(blank)
    sign_in(blank, base, node.keys["carol"], "/box")
    entry(blank, "a.md").click()
    blank.wait_for_selector("article h1")
    blank.go_back()
    blank.click("#admin")
    blank.get_by_role("link", name="Nodes").click()
    blank.wait_for_selector("td:has-text('node-1')")
    assert [url for url in urls if not url.startswith(base)] == []


def test_names_are_text(page, alice, home):
    alice.stored(f"{home}/{MARKUP_NAME}/{MARKUP_NAME}", b"<b>text</b>")
    entry(page, MARKUP_NAME).click()
    expect(page.locator("#trail a").last).to_have_text(MARKUP_NAME)
    expect(entry(page, MARKUP_NAME)).to_contain_text("11 bytes")
    entry(page, MARKUP_NAME).click()
    page.reload()
    expect(page.locator("#viewer pre")).to_have_text("<b>text</b>")
    assert page.locator("main img, main b").count() == 0


def test_sort_and_filter(page, alice, home):
    for name, size in (("b.txt", 1), ("A.txt", 2), ("c.md", 3), ("z/f", 0)):
        alice.stored(f"{home}/{name}", bytes(size))
    shows(page, "z", "A.txt", "b.txt", "c.md")
    page.click("[data-sort=size]")
    shows(page, "z", "c.md", "A.txt", "b.txt")
    page.click("[data-sort=size]")
    shows(page, "z", "b.txt", "A.txt", "c.md")
    page.fill("#search", ".TXT")
    shows(page, "b.txt", "A.txt")


def test_search(page, alice, home):
    for path in ("a/b/Report [1].txt", "c/report 1.txt", "other.txt"):
        alice.stored(f"{home}/{path}", b"text")
    entry(page, "other.txt").wait_for()
    page.keyboard.press("/")
    page.keyboard.type("report\n")
    button(page, f"In {home[1:]}").click()
    shows(page, "Report [1].txt", "report 1.txt")
    expect(entry(page, "report 1.txt")).to_contain_text(f"{home}/c")
    assert_accessible(page)
    select(page, "Report [1].txt", "report 1.txt")
    with page.expect_download() as download:
        button(page, "Download").click()
    assert len([name for name in ZipFile(download.value.path()).namelist() if name.endswith(".txt")]) == 2
    for text, found in (("[1]", "Report [1].txt"), ("o*.txt", "other.txt")):
        page.fill("#search", text)
        page.keyboard.press("Enter")
        shows(page, found)
    page.fill("#search", "")
    shows(page, "a", "c", "other.txt")


def test_new_folder_errors_appear_in_the_dialog(page, alice, home):
    alice.made(f"{home}/box")
    button(page, "New folder").click()
    for name, problem in (("a/b", "cannot contain a slash"), ("..", "another name"), ("box", "already exists")):
        page.get_by_label("Name", exact=True).fill(name)
        page.keyboard.press("Enter")
        expect(dialog(page).get_by_role("alert")).to_contain_text(problem)
    assert_accessible(page)
    assert alice.names(home) == ["box"]


def test_keyboard(page, alice, home):
    alice.stored(f"{home}/old.txt", b"text")
    button(page, "New folder").press("Enter")
    page.keyboard.type("box\n")
    expect(page.locator("dialog")).to_have_count(0)
    shows(page, "box", "old.txt")
    page.focus("#list")
    page.keyboard.press("End")
    page.keyboard.press("F2")
    page.keyboard.type("new\n")
    expect(page.locator("dialog")).to_have_count(0)
    shows(page, "box", "new.txt")
    for key in ("End", "Space"):
        page.keyboard.press(key)
    button(page, "Move").press("Enter")
    for key in ("Home", "Enter"):
        page.keyboard.press(key)
    page.wait_for_selector("text=This folder is empty")
    button(page, "Move here").press("Enter")
    shows(page, "new.txt")
    assert alice.content(f"{home}/box/new.txt") == b"text"
    page.keyboard.press("Delete")
    page.wait_for_selector("text=Delete new.txt?")
    page.keyboard.press("Enter")
    expect(page.locator("dialog")).to_have_count(0)
    assert alice.exists(f"{home}/box/new.txt"), "Enter alone must not delete"
    page.keyboard.press("Delete")
    page.wait_for_selector("text=Delete new.txt?")
    for key in ("Tab", "Enter"):
        page.keyboard.press(key)
    page.wait_for_selector("text=This folder is empty")
    page.keyboard.press("Backspace")
    shows(page, "box")


def test_move_goes_to_the_folder_that_was_open(page, alice, home):
    for name in ("there/1.txt", "there/2.txt", "there/3.txt", "3.txt", "elsewhere/4.txt"):
        alice.stored(f"{home}/{name}", name.encode())
    entry(page, "there").click()
    shows(page, "1.txt", "2.txt", "3.txt")
    page.keyboard.press("Control+a")
    button(page, "Move").click()
    page.go_back()
    held = []
    page.route("**/there/1.txt", held.append, times=1)
    entry(page, "elsewhere").wait_for()
    button(page, "Move here").click()
    button(dialog(page), "Skip").click()
    wait_for(page, lambda: held)
    entry(page, "elsewhere").click()
    shows(page, "4.txt")
    held[0].continue_()
    page.wait_for_selector("text=Moved 2 items. Skipped 1 item.")
    assert [alice.content(f"{home}/{n}.txt") for n in (1, 2, 3)] == [b"there/1.txt", b"there/2.txt", b"3.txt"]


def test_move_out_of_a_private_folder_is_confirmed(page, alice, bob, home):
    alice.stored(f"{home}/private/a.txt", b"text")
    alice.patch(f"{home}/private", mode="0700")
    entry(page, "private").click()
    select(page, "a.txt")
    button(page, "Move").click()
    page.go_back()
    entry(page, "private").wait_for()
    button(page, "Move here").click()
    expect(dialog(page)).to_contain_text("all users who are not restricted, so they will be able to read")
    assert alice.names(home) == ["private"]
    button(dialog(page), "Move").click()
    page.wait_for_selector("text=Moved a.txt.")
    assert bob.content(f"{home}/a.txt") == b"text"


def test_copy(page, alice, bob, home):
    """A copy replaces nothing, keeps private folders private, and names what it could not read."""
    for name in ("a.txt", "v1.0/inner/b.txt", "v1.0/secret/c.txt"):
        alice.stored(f"{home}/{name}", name.encode())
    alice.patch(f"{home}/v1.0/secret", mode="0700")
    select(page, "a.txt", "v1.0")
    button(page, "Copy").click()
    button(page, "Copy here").click()
    page.wait_for_selector("text=Copied 2 items.")
    shows(page, "v1.0", "v1.0 (2)", "a (2).txt", "a.txt")
    assert alice.content(f"{home}/v1.0 (2)/secret/c.txt") == b"v1.0/secret/c.txt"
    assert bob.content(f"{home}/v1.0 (2)/inner/b.txt") == b"v1.0/inner/b.txt"
    for source, copy in (("a.txt", "a (2).txt"), ("v1.0/inner/b.txt", "v1.0 (2)/inner/b.txt")):
        assert alice.head(f"{home}/{copy}")["X-CallFS-MTime"] == alice.head(f"{home}/{source}")["X-CallFS-MTime"]
    assert bob.directory(f"{home}/v1.0 (2)/secret").status == 403

    bob.patch(bob.stored(f"{home}/v1.0/inner/private"), mode="0600")
    select(page, "v1.0")
    button(page, "Copy").click()
    button(page, "Copy here").click()
    expect(page.get_by_role("alert")).to_contain_text(f"Could not copy 1 item.{home}/v1.0/inner/private")
    assert alice.names(f"{home}/v1.0 (3)/inner") == ["b.txt"]
    assert page.locator("text=Copied v1.0").count() == 0


def test_copy_out_of_a_private_folder_stays_private(page, alice, bob, home):
    alice.stored(f"{home}/private/box/secret name")
    alice.patch(f"{home}/private", mode="0700")
    entry(page, "private").click()
    select(page, "box")
    button(page, "Copy").click()
    entry(page, "box").click()
    entry(page, "secret name").wait_for()
    button(page, "Copy here").click()
    expect(page.get_by_role("alert")).to_contain_text("into itself")
    page.go_back()
    select(page, "box")
    button(page, "Copy").click()
    page.go_back()
    entry(page, "private").wait_for()
    button(page, "Copy here").click()
    page.wait_for_selector("text=Copied box.")
    assert bob.directory(f"{home}/box").status == 403


def test_download(page, alice, home):
    for name in ("a.txt", "b & c.txt", "box/d.txt", "e.txt"):
        alice.stored(f"{home}/{name}", name.encode())

    def downloaded():
        with page.expect_download() as download:
            button(page, "Download").click()
        return download.value

    select(page, "a.txt")
    single = downloaded()
    assert (single.suggested_filename, single.path().read_bytes()) == ("a.txt", b"a.txt")
    select(page, "b & c.txt", "box")
    with ZipFile(downloaded().path()) as archive:
        files = {archive.read(each) for each in archive.infolist() if not each.is_dir()}
    assert files == {b"a.txt", b"b & c.txt", b"box/d.txt"}


def test_download_of_a_large_selection(page, alice, home):
    for number in range(40):
        alice.stored(f"{home}/{number:0250}", b"")
    page.wait_for_selector("text=40 items")
    page.keyboard.press("Control+a")
    with page.expect_download() as download:
        button(page, "Download").click()
    assert sum(not each.is_dir() for each in ZipFile(download.value.path()).infolist()) == 40
    select(page, f"{0:0250}")
    button(page, "Download").click()
    expect(page.get_by_role("alert")).to_contain_text("the limit is 30, and you have selected 39")


def test_only_permitted_actions_are_offered(page, alice, bob, admin, home):
    alice.stored(f"{home}/mine")
    bob.stored(f"{home}/theirs")
    bob.patch(bob.stored(f"{home}/hidden"), mode="0600")
    admin.mkdir(f"{home}/read only")
    admin.set_others_may_create(f"{home}/read only", False)
    shows(page, "read only", "hidden", "mine", "theirs")
    expect(entry(page, "hidden")).to_contain_text("private")
    for names, actions in (
        (["mine"], ["Download", "Share", "Rename", "Move", "Copy", "Delete", "Details"]),
        (["theirs"], ["Download", "Share", "Copy", "Details"]),
        (["mine", "theirs"], ["Download", "Copy"]),
        (["hidden"], ["Details"]),
    ):
        select(page, *names)
        assert offered(page) == ["Clear the selection", *actions]
        page.keyboard.press("Escape")
    entry(page, "read only").click()
    page.wait_for_selector("text=This folder is empty")
    assert offered(page) == ["Share", "Grid view", "Details"]


def test_nothing_is_offered_before_the_folder_is_listed(page):
    held = []
    page.route("**/v1/directories/**", held.append, times=1)
    page.reload()
    wait_for(page, lambda: held)
    assert offered(page) == ["Grid view"]
    page.focus("#search")
    held[0].continue_()
    button(page, "New folder").wait_for()
    assert page.evaluate("document.activeElement.id") == "search"


def test_grid(page, alice, home):
    alice.stored(f"{home}/a.jpg", picture(1000, 500, "JPEG"))
    alice.stored(f"{home}/damaged.jpg", b"not an image")
    shows(page, "a.jpg", "damaged.jpg")
    button(page, "Grid view").click()
    page.reload()
    expect(entry(page, "a.jpg").locator("img")).to_have_js_property("naturalWidth", 320)
    entry(page, "damaged.jpg").locator(".thumbnail svg").wait_for()
    alice.stored(f"{home}/a.jpg", picture(100, 50, "JPEG"))
    expect(entry(page, "a.jpg").locator("img")).to_have_js_property("naturalWidth", 100)
    for key in ("ArrowRight", "Space"):
        page.keyboard.press(key)
    expect(entry(page, "damaged.jpg")).to_have_attribute("aria-selected", "true")
    button(page, "Delete").hover()
    assert_accessible(page)


def test_details(page, alice, bob, admin, home):
    path = alice.stored(f"{home}/a.txt", b"text")
    admin.set_grants(home, {"user:bob": "write"})
    button(page, "Details").click()
    details = page.locator("#details")
    expect(details).to_contain_text("4 bytes, 1 file")
    alice.stored(f"{home}/b.txt", b"more")
    expect(details).to_contain_text("8 bytes, 2 files")
    select(page, "a.txt")
    expect(details).to_contain_text(f"bobCan edit · from {home}")
    expect(details).to_contain_text("Owneralice")
    button(details, "Add a tag").click()
    page.get_by_label("Tag", exact=True).fill("city")
    page.get_by_label("Value").fill("Köln <b>")
    page.keyboard.press("Enter")
    expect(details).to_contain_text("city: Köln <b>")
    assert admin.stat(path).tags == {"city": "Köln <b>"}
    assert_accessible(page)
    button(details, "Remove the tag city").click()
    expect(details).to_contain_text("No tags.")
    bob.patch(path, tags={"by": "bob"})
    expect(details).to_contain_text("by: bob")


@pytest.mark.parametrize(
    "size",
    [PHONE, pytest.param({"width": 768, "height": 700}, marks=pytest.mark.full), DESKTOP],
    ids=["phone", "tablet", "desktop"],
)
def test_layout(blank, daemon, alice, home, size):
    """Long names stay on one line, all actions are on the screen, and selecting an entry does not move the rows."""
    folder = f"{home}/{'long folder name ' * 5}/{'x' * 100}"
    alice.stored(f"{folder}/{'long name ' * 20}.txt", b"")
    blank.set_viewport_size(size)
    sign_in(blank, daemon.origin, daemon.keys["alice"], folder)
    before = blank.get_by_role("option").bounding_box()
    assert blank.locator("#trail").bounding_box()["height"] < 45
    blank.click(".tick")
    expect(blank.get_by_role("toolbar")).to_contain_text("1 selected")
    assert blank.get_by_role("option").bounding_box() == before
    expect(blank.get_by_role("toolbar").get_by_role("button").last).to_be_in_viewport(ratio=1)
    assert_accessible(blank)


@pytest.mark.full
def test_screenshot_script(browser, start_daemon, tmp_path):
    take_screenshots(browser, start_daemon(), tmp_path / "screenshot.png")
    assert (tmp_path / "screenshot.png").read_bytes().startswith(b"\x89PNG")
