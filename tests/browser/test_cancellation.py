"""Canceled requests over HTTP/2, where all transfers share one connection."""

from playwright.sync_api import expect

from tests.browser.samples import picture
from tests.support.browser import button, entry

PHOTOS = 300
SCROLL = """async () => {
    const list = document.getElementById("list");
    for (let top = 0; top < list.scrollHeight; top += 500) {
        list.scrollTop = top;
        for (const _ of [1, 2]) await new Promise(requestAnimationFrame);
    }
}"""
CANCEL_DURING_DOWNLOAD = """async ([url, key]) => {
    const get = (signal) => fetch(url, { signal, cache: "no-store", headers: { Authorization: `Bearer ${key}` } });
    const download = await get();
    for (let round = 0; round < 12; round++) {
        const stop = new AbortController();
        await Promise.all(Array.from({ length: 10 }, () => get(stop.signal)));
        stop.abort();
    }
    return (await download.arrayBuffer()).byteLength;
}"""


def test_scrolling_past_photos_cancels_no_request(page, alice, home):
    assert page.evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol") == "h2"
    for number in range(PHOTOS):
        alice.stored(f"{home}/{number:03}.png", picture(2, number + 1))
    page.wait_for_selector(f"text={PHOTOS} items")
    failed = []
    page.on("requestfailed", lambda request: failed.append(request.url))
    button(page, "Grid view").click()
    page.evaluate(SCROLL)
    expect(entry(page, f"{PHOTOS - 1}.png").locator("img")).to_have_js_property("naturalHeight", PHOTOS)
    assert len([url for url in failed if "thumbnail" in url]) == 0


def test_a_download_survives_many_cancellations(page, daemon, alice, home):
    """The browser also cancels requests by itself, such as when a video seeks or the user leaves a gallery."""
    size = 32 << 20
    url = "/v1/files" + alice.stored(f"{home}/large", bytes(size))
    assert page.evaluate(CANCEL_DURING_DOWNLOAD, [url, daemon.keys["alice"]]) == size
