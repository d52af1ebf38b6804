"""Compares the web UI's first screen and memory use in a large directory with those in smaller ones."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

from playwright.sync_api import Page

from benchmarks.figures import MIB, Figure, Scale, compare, interleave_pair
from benchmarks.pages import fill
from benchmarks.servers import daemon
from tests.support.browser import chromium, sign_in, window

_SMALL = 100
_SCROLL_STEP = 500
_STEPS_PER_SAMPLE = 10
# Resolves with the milliseconds from the navigation to the frame after the one that shows the tenth row.
_FIRST_SCREEN = """(folder) => new Promise((resolve) => {
    const started = performance.now();
    new MutationObserver((_, observer) => {
        if (!document.getElementById("entry-9")) return;
        observer.disconnect();
        requestAnimationFrame(() => setTimeout(() => resolve(performance.now() - started)));
    }).observe(document.body, { childList: true, subtree: true });
    location.hash = folder;
})"""
_SCROLL = """(index) => {
    const list = document.getElementById("list");
    list.scrollTop = index * list.querySelector(".entry").offsetHeight;
}"""


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Open each directory in Chromium, and scroll through the two larger ones."""
    large, medium = scale.directory_entries, scale.directory_entries // 10
    with daemon(directory / "daemon") as (node, _), chromium(is_complete=True) as browser, window(browser) as page:
        for count in {_SMALL, medium, large}:
            fill(node, f"/{count}", count)
        node.start()
        sign_in(page, node.origin, node.keys["alice"], "shared")
        times = interleave_pair(
            scale.load_rounds, partial(_first_screen, page, large), partial(_first_screen, page, _SMALL)
        )
        yield compare(f"first screen, {large:,} entries vs. {_SMALL}", times, "ms", "small")
        heaps = interleave_pair(1, partial(_peak_heap, page, large), partial(_peak_heap, page, medium))
        yield compare(f"heap while scrolling, {large:,} vs. {medium:,}", heaps, "MiB", "medium")


def _leave(page: Page) -> None:
    """Leave the file manager, and let the server finish the requests of the previous listing."""
    page.click("#shared")
    page.wait_for_selector("text=No folders are shared")
    page.wait_for_timeout(300)


def _first_screen(page: Page, count: int) -> float:
    _leave(page)
    return float(page.evaluate(_FIRST_SCREEN, f"/{count}"))


def _peak_heap(page: Page, count: int) -> float:
    """Scroll from the first entry to the last, and return the largest live JavaScript heap in MiB."""
    _first_screen(page, count)
    page.wait_for_selector(f"text={count:,} items", timeout=120_000)
    session = page.context.new_cdp_session(page)
    peak = 0
    for step, index in enumerate([*range(0, count, _SCROLL_STEP), count - 1]):
        page.evaluate(_SCROLL, index)
        page.wait_for_selector(f"#entry-{index}")
        if step % _STEPS_PER_SAMPLE == 0:
            session.send("HeapProfiler.collectGarbage")
            peak = max(peak, session.send("Runtime.getHeapUsage")["usedSize"])
    return peak / MIB
