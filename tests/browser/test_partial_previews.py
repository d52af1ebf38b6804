"""The viewer and the pages of links say when the browser does not show all of a file."""

import io
from pathlib import Path

import pytest
from PIL import Image
from playwright.sync_api import expect

from tests.acceptance.test_link_previews import share
from tests.browser.test_link_gallery import downloaded
from tests.browser.test_viewer import store
from tests.support.accessibility import assert_accessible
from tests.support.browser import PHONE, entry, launch, sign_in, wait_for, window
from tests.support.images import photo
from tests.support.pdfs import locked_pdf, pdf

VIDEOS = Path(__file__).with_name("videos")
"""Two seconds of a color and a tone from FFmpeg, in VP9 and Opus unless the name gives another codec."""
_HAS_PLAYED = "player => player.currentTime > 1"


def two_pages():
    content, page = io.BytesIO(), Image.new("RGB", (40, 60), "teal")
    page.save(content, "TIFF", save_all=True, append_images=[page])
    return content.getvalue()


def half_a_picture():
    content = io.BytesIO()
    Image.open(io.BytesIO(photo(1, (200, 150)))).save(content, "PNG")
    return content.getvalue()[: content.tell() // 2]


MEDIA = {
    "a.mp4": ((VIDEOS / "mpeg4-picture.mp4").read_bytes(), "no picture"),
    "b.mp4": ((VIDEOS / "ac3-sound.mp4").read_bytes(), "no sound"),
    "c.mp3": (b"damaged", "cannot play"),
    "d.tif": (two_pages(), "only the first"),
    "e.png": (half_a_picture(), "a part of it may be missing"),
    "f.heic": (b"damaged", "cannot be shown"),
}
DOCUMENTS = {
    "g.txt": (b"a\0b", "not text"),
    "h.txt": (b"x" * 2_000_001, "more than 2 MB"),
    "i.md": (b"# Film\n\n<video src=film.mp4></video>", "embedded content"),
    "j.zip": (b"PK\3\4", "No preview"),
}


def store_all(client, home, files):
    for name, (content, _) in files.items():
        client.stored(f"{home}/{name}", content)


def test_the_viewer(page, alice, home):
    store_all(alice, home, MEDIA | DOCUMENTS)
    for name, (content, text) in (MEDIA | DOCUMENTS).items():
        entry(page, name).click()
        notice = page.locator("#viewer").get_by_role("alert")
        expect(notice).to_contain_text(text)
        expect(notice).to_be_in_viewport(ratio=1)
        assert downloaded(page, notice.get_by_role("link", name="Download")).read_bytes() == content
        page.keyboard.press("Escape")


def test_the_pages_of_a_link(blank, daemon, alice, home):
    store_all(alice, home, MEDIA)
    url = daemon.origin + share(alice, home)
    blank.goto(url)
    for name, (content, text) in MEDIA.items():
        blank.get_by_role("link", name=name, exact=True).click()
        notice = blank.get_by_role("alert")
        expect(notice).to_contain_text(text)
        assert downloaded(blank, notice.get_by_role("link")).read_bytes() == content
        blank.keyboard.press("Escape")
    files = {"k.pdf": (pdf(), "only the first page"), "l.pdf": (locked_pdf(), "No preview")}
    files["j.zip"] = DOCUMENTS["j.zip"]
    store_all(alice, home, files)
    for name, (_, text) in (MEDIA | files).items():
        blank.goto(f"{url}/{name}?preview=true")
        if name == "b.mp4":
            blank.locator("video").press("Space")
        expect(blank.get_by_role("status")).to_contain_text(text)


def test_a_whole_video_has_no_notice(page, alice, home):
    store_all(alice, home, {"a.mp4": MEDIA["a.mp4"], "b.mp4": ((VIDEOS / "whole.mp4").read_bytes(), "")})
    page.wait_for_selector("text=2 items")
    entry(page, "a.mp4").click()
    page.get_by_role("alert").wait_for()
    page.keyboard.press("ArrowRight")
    wait_for(page, lambda: page.locator("#viewer video[src$='b.mp4']").evaluate(_HAS_PLAYED))
    assert page.get_by_role("alert").count() == 0


def test_a_pdf_on_a_phone(browser, daemon, alice, home):
    store_all(alice, home, {"a.pdf": (pdf(), ""), "b.pdf": (locked_pdf(), "")})
    with window(browser, viewport=PHONE, has_touch=True, is_mobile=True) as page:
        sign_in(page, daemon.origin, daemon.keys["alice"], home)
        entry(page, "a.pdf").tap()
        expect(page.get_by_role("alert")).to_contain_text("only the first page")
        assert_accessible(page)
        page.keyboard.press("ArrowRight")
        expect(page.get_by_role("alert").locator("p")).to_have_text("This browser cannot show a whole PDF here.")
        assert downloaded(page, page.get_by_role("link", name="Download the file")).read_bytes() == locked_pdf()


@pytest.mark.parametrize("has_viewer", [False, True])
def test_a_pdf_is_framed_only_for_a_viewer(browser, daemon, alice, home, has_viewer):
    store(alice, f"{home}/a.pdf", pdf(), "application/pdf")
    with launch(browser.browser_type, is_complete=has_viewer) as other, window(other) as page:
        sign_in(page, daemon.origin, daemon.keys["alice"], home)
        entry(page, "a.pdf").click()
        page.wait_for_selector("#viewer iframe[src^=blob]" if has_viewer else "text=only the first page")
        assert page.locator("iframe").count() == has_viewer
