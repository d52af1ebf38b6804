"""A folder that is too large for the web UI to hold in memory."""

from contextlib import closing

import pytest
from playwright.sync_api import expect

from benchmarks.pages import fill
from tests.support.browser import button, entry, set_constant, sign_in, wait_for
from tests.support.daemon import Daemon

COUNT = 12_000


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with closing(Daemon(tmp_path_factory.mktemp("large"), secure=True)) as daemon:
        fill(daemon.start(), "/large", COUNT)
        yield daemon.start()


@pytest.fixture
def names(node):
    return [each["name"] for each in node.client().get("/large/").json()]


@pytest.fixture
def page(blank, node, names):
    blank.clock.install()
    set_constant(blank, "files/listing.js", "MAX_HELD", 5000)
    sign_in(blank, node.origin, node.keys["carol"], "/large")
    blank.wait_for_selector(f"text={len(names):,} items")
    # Before it follows the changes, the page pauses for a multiple of the time that the listing took.
    blank.clock.fast_forward("02:00")
    return blank


def scroll_to(page, index):
    page.evaluate("(index) => document.getElementById('list').scrollTop = 44 * index", index)


def test_scrolling_keeps_only_a_few_pages(page, names):
    for index in (*range(0, COUNT, 997), 1099, 1100):
        scroll_to(page, index)
        expect(page.locator(f"#entry-{index} .name")).to_have_text(names[index])
        assert page.get_by_role("option").count() < 30
    with page.expect_request("**/v1/directories/**"):
        scroll_to(page, 3500)
    page.keyboard.press("End")
    entry(page, names[-1]).wait_for()


def test_selection_and_viewer_cross_pages(page, names):
    scroll_to(page, 7099)
    entry(page, names[7099]).click()
    button(page, "Next").click()
    expect(page.locator("#viewer h2")).to_have_text(names[7100])
    page.keyboard.press("Escape")
    page.locator("#viewer").wait_for(state="detached")
    page.keyboard.press("Control+a")
    expect(page.get_by_role("toolbar")).to_contain_text(f"{len(names):,} selected")


def test_filter_and_sort_cover_all_entries(page, names):
    page.fill("#search", names[9000])
    expect(page.locator(".entry .name")).to_have_text([names[9000]])
    page.fill("#search", "")
    page.click("[data-sort=name][data-order=up]")
    expect(page.locator("#entry-0 .name")).to_have_text(names[-1])


def test_an_unsorted_list_says_so_and_can_be_sorted(page):
    expect(page.locator("#unsorted")).to_contain_text("10 comes before 2")
    button(page, "Sort anyway").click()
    page.wait_for_selector("[data-sort=name][data-order=up]")
    expect(page.locator("#entry-0")).to_be_visible()
    expect(page.locator("#unsorted")).to_have_count(0)


def test_by_default_such_a_folder_is_sorted(blank, node):
    for name in ("!10", "!2"):
        node.client("carol").stored(f"/large/{name}")
    sign_in(blank, node.origin, node.keys["carol"], "/large")
    expect(blank.locator("#note")).to_contain_text("items")
    expect(blank.locator("#entry-0 .name")).to_have_text("!2")
    for name in ("!10", "!2"):
        node.client("carol").delete(f"/large/{name}")


def test_live_update(page, node, names):
    scroll_to(page, 8000)
    expect(page.locator("#entry-8000 .name")).to_have_text(names[8000])
    node.client("carol").stored("/large/!first")
    expect(page.locator("#entry-8000 .name")).to_have_text(names[7999])
    page.wait_for_selector(f"text={len(names) + 1:,} items")


@pytest.mark.full
def test_filter_during_a_reload(page, node, names):
    page.fill("#search", names[9000])
    expect(page.locator(".entry .name")).to_have_text([names[9000]])
    page.fill("#search", "")
    held = []

    def hold_the_ninth_page(route):
        held.append(route)
        if len(held) != 9:
            route.continue_()

    page.route("**/v1/directories/**", hold_the_ninth_page)
    node.client("carol").stored("/large/~last")
    wait_for(page, lambda: len(held) == 9)
    page.fill("#search", "~last")
    held[8].continue_()
    expect(page.locator(".entry .name")).to_have_text(["~last"])
    expect(page.get_by_role("alert")).to_have_count(0)
