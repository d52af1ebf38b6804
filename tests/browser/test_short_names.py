"""Names that do not fit are shortened in the middle."""

from playwright.sync_api import expect

from tests.acceptance.test_link_previews import share
from tests.support.browser import DESKTOP, PHONE, button, entry, wait_for
from tests.support.images import plain

PHOTOS = [f"IMG_20260714_0930{second}.jpg" for second in range(10, 22)]
FAMILY = "\U0001f468\u200d\U0001f469\u200d\U0001f467"
_PAINTED = "names => names.map((name) => getComputedStyle(name, '::after').content.split('\"')[1])"
_SELECTED = "name => (getSelection().selectAllChildren(name), getSelection().toString())"


def painted(page, selector, count):
    """Wait until a number of names are shortened, and return what they show."""
    names = page.locator(f"{selector}[data-short]")
    expect(names).to_have_count(count)
    return names.evaluate_all(_PAINTED)


def assert_distinct(shown):
    for text, name in zip(shown, PHOTOS, strict=True):
        start, end = text.split("…")
        assert (name[: len(start)], name[-len(end) :]) == (start, end)
        assert start.startswith("I")
        assert len(end) >= len("3010.jpg")


def test_photos_in_the_file_manager(page, alice, home):
    for name in PHOTOS:
        alice.stored(f"{home}/{name}", plain())
    page.wait_for_selector("text=12 items")
    assert painted(page, ".name", 0) == []
    button(page, "Grid view").click()
    assert_distinct(painted(page, ".name", 12))
    button(page, "List view").click()
    assert painted(page, ".name", 0) == []


def test_photos_in_a_gallery(blank, daemon, alice, home):
    for name in PHOTOS:
        alice.stored(f"{home}/{name}", plain())
    blank.set_viewport_size(PHONE)
    blank.goto(daemon.origin + share(alice, home))
    assert_distinct(painted(blank, ".grid bdi", 12))
    assert blank.locator(".grid bdi").first.evaluate(_SELECTED) == PHOTOS[0]
    nodes = blank.context.new_cdp_session(blank).send("Accessibility.getFullAXTree")["nodes"]
    spoken = [node["name"]["value"] for node in nodes if node.get("role", {}).get("value") == "link"]
    assert set(PHOTOS) <= set(spoken)


def test_the_viewer_follows_the_file_and_the_window(page, alice, home):
    emoji, hebrew = FAMILY * 13, "\u05e9\u05b8\u05c1\u05dc " * 8 + "12.txt"
    for name in (emoji, hebrew):
        alice.stored(f"{home}/{name}", b"text")
    page.wait_for_selector("text=2 items")
    page.set_viewport_size(PHONE)
    entry(page, emoji).click()
    (text,) = painted(page, "#viewer bdi", 1)
    assert FAMILY in text
    assert text.replace(FAMILY, "") == "…"
    page.keyboard.press("ArrowRight")
    wait_for(page, lambda: painted(page, "#viewer bdi", 1)[0].endswith("12.txt"))
    expect(page.locator("#viewer bdi")).to_have_css("direction", "rtl")
    page.set_viewport_size(DESKTOP)
    assert painted(page, "#viewer bdi", 0) == []


def test_a_short_name_after_a_long_one(page, alice, home):
    for name in ("a" * 80 + ".txt", "b1.txt"):
        alice.stored(f"{home}/{name}", b"text")
    page.wait_for_selector("text=2 items")
    page.set_viewport_size(PHONE)
    entry(page, "a" * 80 + ".txt").click()
    painted(page, "#viewer bdi", 1)
    page.keyboard.press("ArrowRight")
    expect(page.locator("#viewer bdi")).to_have_text("b1.txt")
    assert painted(page, "#viewer bdi", 0) == []
