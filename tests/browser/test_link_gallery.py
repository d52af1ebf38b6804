"""The pages of shared directories and files: the gallery, the viewer and the players."""

import re
from pathlib import Path
from zipfile import ZipFile

import pytest
from playwright.sync_api import expect

from callfs.web.ui.ordering import natural_key
from tests.acceptance.test_link_previews import share, uses
from tests.acceptance.test_permission_levels import call
from tests.browser.samples import brightness, silence, transparent
from tests.support.accessibility import assert_accessible
from tests.support.browser import DESKTOP, PHONE, button, wait_for, window
from tests.support.images import photo, plain

HOSTILE = "2 <img src=x onerror=alert(1)> \"'#?%&.jpg"


@pytest.fixture
def album(alice, home, video):
    """A directory whose files have no content type, as many clients store them."""
    files = {
        "1.jpg": photo(1, (2000, 1500)),
        HOSTILE: photo(2, (600, 800)),
        "3 damaged.png": b"GIF89a",
        "4.webm": video,
        "notes.txt": b"notes",
        "day 2/5.jpg": plain(),
    }
    for name, content in files.items():
        alice.stored(f"{home}/Holiday/{name}", content)
    return f"{home}/Holiday"


@pytest.fixture(params=["link", "public"])
def url(request, daemon, alice, carol, album):
    if request.param == "link":
        return daemon.origin + share(alice, album)
    call(carol, "PATCH", f"/v1/grants{album}", grants={"anyone": "read"})
    return f"{daemon.origin}/public{album}"


def tile(page, name):
    return page.get_by_role("link", name=name, exact=True)


def expect_loaded(image, width):
    expect(image).to_have_js_property("naturalWidth", width)


def expect_viewed(page, name):
    expect(page.get_by_role("dialog").get_by_role("heading")).to_have_text(name)


def expect_playing(page, player):
    wait_for(page, lambda: player.evaluate("player => player.currentTime > 0.2 && !player.error"))


def downloaded(page, link):
    with page.expect_download() as download:
        link.click()
    return Path(download.value.path())


def test_browse_and_download(blank, url):
    blank.goto(url)
    expect_loaded(tile(blank, "1.jpg").locator("img"), 320)
    expect_loaded(tile(blank, HOSTILE).locator("img"), 320)
    expect(tile(blank, "3 damaged.png").locator("img")).to_have_count(0)
    assert downloaded(blank, tile(blank, "notes.txt")).read_bytes() == b"notes"
    assert downloaded(blank, tile(blank, f"Download {HOSTILE}")).read_bytes() == photo(2, (600, 800))
    tile(blank, "day 2").click()
    expect_loaded(tile(blank, "5.jpg").locator("img"), 320)
    assert ZipFile(downloaded(blank, tile(blank, "Download all as ZIP"))).namelist() == ["day 2/", "day 2/5.jpg"]
    tile(blank, "Holiday").click()
    expect(blank.locator("header .quiet")).to_contain_text(re.compile(r"5 files \(.*\), plus 1 folder"))


@pytest.mark.parametrize("viewport", [DESKTOP, PHONE], ids=["desktop", "phone"])
def test_pictures_are_in_the_first_screen(browser, daemon, alice, album, viewport):
    for number in range(15):
        alice.stored(f"{album}/folder {number}/file")
        alice.stored(f"{album}/{number}.txt")
    with window(browser, viewport=viewport) as page:
        page.goto(daemon.origin + share(alice, album))
        assert tile(page, "1.jpg").bounding_box()["y"] < viewport["height"] * 0.4


def test_the_order_is_that_of_the_browser(blank):
    words = "10 2 02a a a_b a-b a.b a(1) a1 a10 a9 ab A2 Äb ac æon af e\u0301z Ey øl om ß st Z _x Ωμ ωλ ж 日本 ❤x"
    names = [*words.split(), "a b", "a (2).jpg", "a (10).jpg", "a.jpg", "IMG_0010.jpg", "IMG_9.JPG", "a\u2013b"]
    collate = "(names) => names.sort(new Intl.Collator('en', { numeric: true, sensitivity: 'base' }).compare)"
    assert sorted(names, key=natural_key) == blank.evaluate(collate, names)


@pytest.mark.full_if(url="public")
def test_viewer(blank, url):
    blank.goto(url)
    viewer = blank.get_by_role("dialog")
    tile(blank, "1.jpg").press("Enter")
    expect_loaded(viewer.locator("img"), 1600)
    expect(button(viewer, "Previous")).to_be_disabled()
    button(viewer, "Next").click()
    expect_viewed(blank, HOSTILE)
    expect_loaded(viewer.locator("img"), 600)
    assert downloaded(blank, tile(viewer, "Download")).read_bytes() == photo(2, (600, 800))
    blank.keyboard.press("ArrowRight")
    expect(viewer.get_by_role("alert")).to_contain_text("cannot be shown")
    blank.keyboard.press("ArrowRight")
    expect_playing(blank, viewer.locator("video"))
    button(viewer, "Previous").click()
    blank.keyboard.press("ArrowLeft")
    blank.go_back()
    expect(viewer).to_be_hidden()
    expect(tile(blank, HOSTILE)).to_be_focused()
    blank.go_forward()
    blank.reload()
    expect_viewed(blank, HOSTILE)
    blank.keyboard.press("Escape")
    expect(viewer).to_be_hidden()
    expect(blank).to_have_url(url)


def test_the_url_of_the_viewer_can_be_shared(blank, daemon, alice, album):
    url = daemon.origin + share(alice, album)
    blank.goto(f"{url}#1.jpg")
    expect_viewed(blank, "1.jpg")
    button(blank, "Close").click()
    expect(blank).to_have_url(url)


def test_swipe(browser, daemon, alice, album):
    with window(browser, viewport=PHONE, has_touch=True, is_mobile=True) as page:
        page.goto(daemon.origin + share(alice, album))
        tile(page, "1.jpg").tap()
        touches = page.context.new_cdp_session(page)
        for start, end, name in ((280, 80, HOSTILE), (80, 280, "1.jpg")):
            for kind, points in (
                ("touchStart", [start]),
                ("touchMove", [180]),
                ("touchMove", [end]),
                ("touchEnd", []),
            ):
                positions = [{"x": x, "y": 250} for x in points]
                touches.send("Input.dispatchTouchEvent", {"type": kind, "touchPoints": positions})
            expect_viewed(page, name)


@pytest.mark.full_if(url="public")
def test_without_javascript(browser, url):
    with window(browser, java_script_enabled=False) as page:
        page.goto(url)
        tile(page, "1.jpg").click()
        expect_loaded(page.get_by_role("img", name="1.jpg"), 1600)
        tile(page, "Holiday").click()
        tile(page, "4.webm").click()
        expect(page.locator("video")).to_have_js_property("videoWidth", 320)


def test_a_link_to_a_video_plays_it_after_the_password(blank, daemon, alice, album):
    blank.goto(daemon.origin + share(alice, f"{album}/4.webm", max_uses=10_000, password="secret"))
    blank.fill("#password", "secret")
    blank.keyboard.press("Enter")
    blank.wait_for_selector("video")
    blank.wait_for_load_state("networkidle")
    assert uses(alice, f"{album}/4.webm") == 0
    blank.locator("video").press("Space")
    expect_playing(blank, blank.locator("video"))
    wait_for(blank, lambda: uses(alice, f"{album}/4.webm"))


def test_a_limited_link_loads_previews_on_request(blank, daemon, alice, album):
    requested = []
    blank.on("request", lambda request: requested.append(request.url))
    blank.goto(daemon.origin + share(alice, album, max_uses=10_000), wait_until="networkidle")
    assert len([url for url in requested if "/download/" in url]) == 1
    tile(blank, "Show previews").click()
    wait_for(blank, lambda: uses(alice, album) == 2)
    tile(blank, "day 2").click()
    expect_loaded(tile(blank, "5.jpg").locator("img"), 320)


def test_the_default_rate_limit_allows_a_large_gallery_and_seeking(blank, start_daemon):
    daemon = start_daemon()
    client, picture, refused = daemon.client(), plain((64, 48)), []
    for number in range(200):
        client.stored(f"/album/{number}.jpg", picture)
    client.stored("/album/song.wav", silence(200))
    blank.on("response", lambda response: refused.append(response.url) if response.status >= 400 else None)
    blank.set_viewport_size({"width": 1280, "height": 10_000})
    blank.goto(daemon.origin + share(client, "/album"))
    pictures = blank.locator(".grid img")
    wait_for(blank, lambda: pictures.evaluate_all("all => all.filter((each) => each.naturalWidth).length") == 200)
    blank.set_viewport_size(DESKTOP)
    tile(blank, "song.wav").click()
    player = blank.locator("audio")
    expect_playing(blank, player)
    for second in range(190, 0, -20):
        player.evaluate(
            "(player, to) => new Promise((done) => { player.onseeked = done; player.currentTime = to; })", second
        )
        assert player.evaluate("player => player.currentTime") >= second
    assert not refused


@pytest.mark.parametrize("viewport", [DESKTOP, PHONE], ids=["desktop", "phone"])
@pytest.mark.full_if(viewport=DESKTOP)
def test_pages_are_accessible_and_fit(browser, daemon, alice, album, viewport):
    alice.stored(f"{album}/{'long' * 50}.jpg", plain())
    alice.stored(f"{album}/{'long' * 50}.wav", silence(1))
    link, limited = share(alice, album), share(alice, album, max_uses=100)
    with window(browser, viewport=viewport) as page:
        for target in (link, f"{link}/#1.jpg", limited, f"{link}/1.jpg", f"{link}/4.webm"):
            page.goto(daemon.origin + target)
            assert_accessible(page)


@pytest.mark.parametrize("name", [HOSTILE, "sound.wav"], ids=["picture", "player"])
def test_the_viewer_says_that_access_has_ended(blank, url, alice, carol, album, name):
    alice.stored(f"{album}/sound.wav", silence(1))  # a video would be in the cache because of its poster
    blank.goto(url)
    if "/public/" in url:
        call(carol, "PATCH", f"/v1/grants{album}", grants={"anyone": None})
    else:
        [link] = call(alice, "GET", f"/v1/links?path={album}")["links"]
        assert alice.request("DELETE", f"/v1/links/{link['id']}").status == 204
    tile(blank, name).click()
    notice = blank.locator("#viewer-notice")
    expect(notice).to_contain_text("is not public" if "/public/" in url else "may have been revoked")
    expect(notice.get_by_role("link")).to_have_count(0)
    if "/public/" not in url:
        shown = notice.inner_text()
        blank.reload()
        assert shown == f"{blank.inner_text('h1')}. {blank.inner_text('h1 + p')}"


def test_an_expired_link_says_so(blank, daemon, alice, nobody, album):
    link = share(alice, album, expiry_seconds=1)
    wait_for(blank, lambda: nobody.request("HEAD", link).status == 410)
    blank.goto(daemon.origin + link)
    expect(blank.locator("main")).to_have_text("This link has expired Ask the sender for a new link.")


def test_a_transparent_picture_has_a_background(blank, daemon, alice, home):
    alice.stored(f"{home}/a.png", transparent())
    blank.emulate_media(color_scheme="dark")
    blank.goto(daemon.origin + share(alice, home))
    wait_for(blank, lambda: brightness(tile(blank, "a.png").locator("img")) > 150)
    tile(blank, "a.png").click()
    wait_for(blank, lambda: brightness(blank.locator("#stage img")) > 150)
