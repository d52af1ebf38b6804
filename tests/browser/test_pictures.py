"""Tiles, the posters of videos, and pictures in the viewer."""

import pytest
from playwright.sync_api import expect

from tests.acceptance.test_link_previews import share, uses
from tests.browser.samples import picture
from tests.browser.test_viewer import shows, store
from tests.support.accessibility import assert_accessible
from tests.support.browser import PHONE, button, dialog, entry, sign_in, wait_for, window
from tests.support.images import HEIC, photo, plain
from tests.support.pdfs import locked_pdf, pdf

OVERSIZED = (64 << 20) + 1
"""The size of a file that has no thumbnail."""
SVG = b'<svg xmlns="http://www.w3.org/2000/svg" width="70" height="70"/>'
CENTER = "(canvas) => [...canvas.getContext('2d').getImageData(160, 160, 1, 1).data]"
LATE_FRAMES = """
const { drawImage } = CanvasRenderingContext2D.prototype;
CanvasRenderingContext2D.prototype.drawImage = function (source, ...area) {
  if (source instanceof HTMLVideoElement && (source.draws = (source.draws ?? 0) + 1) < 3) return;
  drawImage.call(this, source, ...area);
};
"""
"""On a busy machine, Chromium reports a seek before it has the frame, and draws nothing until then."""


def truncated_png():
    """Return a picture that a browser shows, but the server refuses."""
    return picture(900, 900)[:-500]


def expect_width(image, width):
    expect(image).to_have_js_property("naturalWidth", width)
    expect(image).to_be_visible()


@pytest.fixture(params=["web UI", "link"])
def open_tiles(request, blank, daemon, alice, home):
    """A function that shows the test's folder as tiles, and returns a function that finds a tile by its name."""

    def open_link():
        blank.goto(daemon.origin + share(alice, home))
        return lambda name: blank.get_by_role("link", name=name, exact=True)

    def open_web_ui():
        sign_in(blank, daemon.origin, daemon.keys["alice"], home)
        button(blank, "Grid view").click()
        return lambda name: entry(blank, name)

    return open_link if request.param == "link" else open_web_ui


def test_tiles_and_the_viewer_fall_back_to_the_original(blank, alice, home, open_tiles):
    alice.stored(f"{home}/1.HEIC", HEIC)
    alice.stored(f"{home}/2.png", truncated_png())
    alice.stored(f"{home}/3.png", picture(50, 50).ljust(OVERSIZED))
    store(alice, f"{home}/4.svg", SVG, "image/svg+xml")
    assert alice.get(f"{home}/2.png", "thumbnail=square").status == 415
    tile = open_tiles()
    for name, width in (("1.HEIC", 64), ("2.png", 900), ("4.svg", 70)):
        expect_width(tile(name).locator("img"), width)
    expect(tile("3.png").locator("img")).to_have_count(0)
    tile("1.HEIC").click()
    for width in (64, 900, 50, 70):
        expect_width(blank.locator("#viewer img"), width)
        blank.keyboard.press("ArrowRight")


def test_documents_have_tiles(blank, alice, home, open_tiles):
    alice.stored(f"{home}/1.pdf", pdf())
    alice.stored(f"{home}/2.pdf", locked_pdf())
    alice.stored(f"{home}/3.tif", plain(kind="TIFF"))
    tile = open_tiles()
    for name in ("1.pdf", "3.tif"):
        expect_width(tile(name).locator("img"), 320)
    expect(tile("2.pdf").locator("img")).to_have_count(0)
    tile("3.tif").click()
    expect_width(blank.locator("#viewer img"), 800)


@pytest.mark.parametrize("status", [429, 503])
@pytest.mark.full_if(open_tiles="link", status=503)
@pytest.mark.full_if(open_tiles="web UI", status=429)
def test_a_refused_tile_loads_later(blank, alice, home, open_tiles, status):
    alice.stored(f"{home}/a.png", picture(2000, 400))
    methods = []

    def refuse_at_first(route):
        methods.append(route.request.method)
        route.continue_() if "HEAD" in methods[:-1] else route.fulfill(status=status)

    blank.route(lambda url: "thumbnail=" in url, refuse_at_first)
    expect_width(open_tiles()("a.png").locator("img"), 320)
    assert methods[-2:] == ["HEAD", "GET"]


def test_posters(blank, alice, home, video, open_tiles):
    blank.add_init_script(LATE_FRAMES)
    alice.stored(f"{home}/a.webm", video)
    alice.stored(f"{home}/damaged.mp4", b"damaged")
    tile = open_tiles()
    poster = tile("a.webm").locator("canvas")
    expect(poster).to_be_visible()
    *color, alpha = poster.evaluate(CENTER)
    assert (alpha, max(color) > 150) == (255, True)
    expect(tile("damaged.mp4").locator("canvas")).to_have_count(0)
    assert_accessible(blank)


def test_a_poster_is_remembered(page, alice, home, video):
    alice.stored(f"{home}/box/a.webm", video)
    button(page, "Grid view").click()
    entry(page, "box").click()
    page.wait_for_selector(".play-badge")
    page.go_back()
    requested = []
    page.on("request", lambda request: requested.append(request.url))
    entry(page, "box").click()
    page.wait_for_selector(".play-badge")
    assert not [url for url in requested if "a.webm" in url]


def test_a_limited_link_spends_no_use_on_posters_or_originals(blank, daemon, alice, home, video):
    alice.stored(f"{home}/a.webm", video)
    alice.stored(f"{home}/b.png", truncated_png())
    store(alice, f"{home}/c.svg", SVG, "image/svg+xml")
    requested = []
    blank.on("request", lambda request: requested.append(request.url))
    blank.goto(f"{daemon.origin}{share(alice, home, max_uses=100)}?preview=true")
    expect(blank.locator(".grid li")).to_have_count(3)
    expect(blank.locator(".grid img")).to_have_count(0)
    assert ([url for url in requested if "embedded" in url], uses(alice, home)) == ([], 0)


def test_the_page_of_a_file_falls_back_to_the_original(blank, daemon, alice, home):
    blank.goto(daemon.origin + share(alice, alice.stored(f"{home}/a.png", truncated_png())))
    expect_width(blank.get_by_role("img", name="a.png"), 900)


@pytest.mark.parametrize(("ratio", "width"), [(1, 1600), (2, 2560)])
@pytest.mark.full_if(ratio=1)
def test_renditions(browser, daemon, alice, home, ratio, width):
    for name in ("a.jpg", "b.jpg"):
        alice.stored(f"{home}/{name}", photo(size=(3000, 2000)))
    alice.stored(f"{home}/c.gif", picture(2000, 100, "GIF").ljust(1 << 20))
    with window(browser, device_scale_factor=ratio, color_scheme="light") as page:
        sign_in(page, daemon.origin, daemon.keys["alice"], home)
        image = page.locator("#viewer img")
        with page.expect_request(lambda request: f"b.jpg?thumbnail={width}" in request.url):
            entry(page, "a.jpg").click()
        expect_width(image, width)
        expect(page.locator("#viewer")).to_have_css("background-color", "rgb(16, 17, 20)")
        button(page, "Full size").click()
        expect(image).to_have_js_property("width", 3000)
        assert_accessible(page)
        button(page, "Next").click()
        expect_width(image, width)
        button(page, "Next").click()
        expect_width(image, 2000)


def test_share_delete_and_undo(page, alice, admin, home):
    admin.set_policy(home, history={"keep": 3600})
    for name in ("box/x", "1.png", "2.png", "10.png"):
        alice.stored(f"{home}/{name}", picture())
    page.wait_for_selector("text=4 items")
    viewer = page.locator("#viewer")
    entry(page, "2.png").click()
    expect(viewer.get_by_text("2 of 3")).to_be_visible()
    button(viewer, "Share").click()
    expect(dialog(page).get_by_role("heading").first).to_have_text("Share 2.png")
    page.keyboard.press("Escape")

    def delete():
        button(viewer, "Delete").click()
        button(page.get_by_role("dialog", name="Delete"), "Delete").click()

    delete()
    shows(page, "10.png")
    expect(viewer.get_by_text("2 of 2")).to_be_visible()
    assert_accessible(page)
    button(page, "Undo").click()
    expect(viewer.get_by_text("3 of 3")).to_be_visible()
    for name in ("2.png", "1.png"):
        delete()
        shows(page, name)
    delete()
    expect(page.locator("dialog")).to_have_count(0)
    button(page, "Undo").click()
    entry(page, "1.png").wait_for()


def test_a_deletion_skips_a_deleted_file_that_is_still_listed(page, alice, home):
    for name in ("a.png", "b.png", "c.png"):
        alice.stored(f"{home}/{name}", picture())
    page.wait_for_selector("text=3 items")
    entry(page, "a.png").click()
    expect(page.locator("#viewer").get_by_text("1 of 3")).to_be_visible()
    page.route("**/v1/directories/**", lambda route: None)
    assert alice.request("DELETE", f"/v1/files{home}/b.png").status in (200, 204)
    button(page.locator("#viewer"), "Delete").click()
    button(page.get_by_role("dialog", name="Delete"), "Delete").click()
    shows(page, "c.png")
    page.unroute_all(behavior="ignoreErrors")


def test_a_failed_deletion_stays_on_the_file(page, alice, home):
    for name in ("a.png", "b.png"):
        alice.stored(f"{home}/{name}", picture())
    page.wait_for_selector("text=2 items")
    entry(page, "a.png").click()
    page.route("**/a.png", lambda route: route.abort() if route.request.method == "DELETE" else route.continue_())
    button(page.locator("#viewer"), "Delete").click()
    button(page.get_by_role("dialog", name="Delete"), "Delete").click()
    expect(page.locator("#viewer").get_by_role("alert")).to_contain_text("Could not delete")
    shows(page, "a.png")


def test_actions_are_labeled_on_a_phone(browser, daemon, alice, home):
    alice.stored(f"{home}/a.png", picture())
    with window(browser, viewport=PHONE, has_touch=True, is_mobile=True) as page:
        sign_in(page, daemon.origin, daemon.keys["alice"], home)
        entry(page, "a.png").tap()
        labels = page.locator("#viewer .actions span")
        expect(labels).to_have_text(["Full size", "Share", "Download", "Delete"])
        wait_for(page, lambda: all(label.bounding_box()["width"] > 20 for label in labels.all()))
        assert_accessible(page)
