"""Scrolls through a folder of photos without cached thumbnails, while the same browser transfers files."""

import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from playwright.sync_api import Page

from benchmarks.figures import FULL, MIB, Figure, Scale
from tests.support.browser import button, chromium, sign_in, window
from tests.support.daemon import Daemon
from tests.support.images import photo

_PHOTOS, _QUICK_PHOTOS = 2000, 100
_DISTINCT_PHOTOS = 5
"""Each stored copy has its own content ID, so it is decoded separately."""
_TRANSFER_BYTES = 16 * MIB
_NETWORK_BYTES_PER_SECOND = 200e6 / 8
"""The speed of a home network. Without a limit, the browser's side of the transfers would occupy the cores."""
_SCREEN_TIMEOUT_MS = 300_000
# Uploads and downloads a file in turn, on the connection of the tiles, until stopTransfers is called.
_START_TRANSFERS = """([key, size]) => {
    const options = { cache: "no-store", headers: { Authorization: `Bearer ${key}` } };
    const [url, body, started] = ["v1/files/transfer", new Blob([new Uint8Array(size)]), performance.now()];
    const upload = async () => (await fetch(url, { ...options, method: "PUT", body })).ok;
    const download = async () => (await (await fetch(url, options)).arrayBuffer()).byteLength === size;
    let isStopping = false;
    const running = (async () => {
        const results = [];
        do for (const transfer of [upload, download]) results.push(await transfer().catch(() => false));
        while (!isStopping);
        return [results.length, results.filter((each) => !each).length, (performance.now() - started) / 1000];
    })();
    window.stopTransfers = () => ((isStopping = true), running);
}"""
# Flings to the end, then returns screen by screen. A tile fails unless it shows its thumbnail.
_SCROLL = """async (timeout) => {
    const list = document.getElementById("list");
    const scrollTo = async (top) => {
        list.scrollTop = top;
        for (const _ of [1, 2, 3]) await new Promise(requestAnimationFrame);
    };
    for (let top = 0; top < list.scrollHeight; top += list.clientHeight) await scrollTo(top);
    const shown = new Set();
    for (let top = list.scrollTop; top > -list.clientHeight; top -= list.clientHeight) {
        await scrollTo(top);
        const deadline = performance.now() + timeout;
        while (list.querySelector("img[hidden]") && performance.now() < deadline) {
            await new Promise((resolve) => setTimeout(resolve, 50));
        }
        for (const image of list.querySelectorAll("img[src*='thumbnail=']")) {
            if (image.naturalWidth) shown.add(image.src);
        }
    }
    return shown.size;
}"""


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Count the tiles and transfers that fail in Chromium over HTTP/2, and compare the speed of the transfers."""
    count = _PHOTOS if scale == FULL else _QUICK_PHOTOS
    photos = [photo(seed) for seed in range(_DISTINCT_PHOTOS)]
    with (
        closing(Daemon(directory, fresh=True, secure=True)) as node,
        chromium(is_complete=True) as browser,
        window(browser) as page,
    ):
        node.start()
        client = node.client()
        for number in range(count):
            client.stored(f"/photos/{number}.jpg", photos[number % len(photos)])
        sign_in(page, node.origin, node.keys["alice"], "shared")
        if page.evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol") != "h2":
            raise RuntimeError("the browser did not negotiate HTTP/2")
        speeds = dict.fromkeys(("downloadThroughput", "uploadThroughput"), _NETWORK_BYTES_PER_SECOND)
        session = page.context.new_cdp_session(page)
        session.send("Network.enable")
        session.send("Network.emulateNetworkConditions", {"offline": False, "latency": 0, **speeds})
        arguments = [node.keys["alice"], _TRANSFER_BYTES]
        page.evaluate(_START_TRANSFERS, arguments)
        page.wait_for_timeout(scale.seconds * scale.rounds * 1000)
        _, _, alone = _stop_transfers(page)

        page.evaluate(_START_TRANSFERS, arguments)
        started = time.perf_counter()
        page.evaluate("location.hash = '/photos'")
        page.wait_for_selector(f"text={count:,} items")
        button(page, "Grid view").click()
        shown = page.evaluate(_SCROLL, _SCREEN_TIMEOUT_MS)
        seconds = time.perf_counter() - started
        transfers, failures, during = _stop_transfers(page)
    detail = f"photos of {len(photos[0]) / 1e6:.1f} MB, in {seconds:.0f} s"
    yield Figure(f"failed tiles among {count:,} photos", count - shown, detail, unit="tiles")
    yield Figure("failed transfers while scrolling", failures, f"among {transfers}", unit="files")
    yield Figure("transfers while scrolling vs. alone", during / alone, f"{during:.1f} vs. {alone:.1f} MiB/s")


def _stop_transfers(page: Page) -> tuple[int, int, float]:
    """Return the number of transfers, the number that failed, and the speed in MiB per second."""
    transfers, failures, seconds = page.evaluate("stopTransfers()")
    return transfers, failures, (transfers - failures) * _TRANSFER_BYTES / MIB / seconds
