"""Actions on many files keep several requests in flight: 4 over HTTP/1.1, and 16 over HTTP/2."""

import pytest

from tests.support.browser import button, dialog, entry, select, wait_for

NAMES = [f"entry{number:02}" for number in range(18)]
HTTP1 = "() => { performance.getEntriesByType = () => [{ nextHopProtocol: 'http/1.1' }]; }"


def hold(page, method):
    """Return a list that collects the requests with a method, which wait until the test continues them."""
    held = []
    page.route(
        "**/v1/files/**/entry*",
        lambda route: held.append(route) if route.request.method == method else route.fallback(),
    )
    return held


def release(page, held, in_flight, total):
    """Answer one request at a time, and check that another takes its place."""
    for done in range(total):
        wait_for(page, lambda done=done: len(held) >= min(done + in_flight, total))
        assert len(held) <= done + in_flight
        held[done].continue_()


@pytest.mark.parametrize("in_flight", [4, 16])
def test_uploads(page, alice, home, in_flight):
    if in_flight == 4:
        page.evaluate(HTTP1)
    held = hold(page, "PUT")
    page.set_input_files(
        "#pick-files", [{"name": name, "mimeType": "text/plain", "buffer": b"x"} for name in NAMES]
    )
    release(page, held, in_flight, len(NAMES))
    page.wait_for_selector("text=Uploads finished")
    assert alice.names(home) == NAMES


def test_deletions(page, alice, home):
    for name in NAMES[:6]:
        alice.stored(f"{home}/{name}", b"x")
    entry(page, NAMES[5]).wait_for()
    page.evaluate(HTTP1)
    held = hold(page, "DELETE")
    select(page, *NAMES[:6])
    page.keyboard.press("Delete")
    button(dialog(page), "Delete").click()
    release(page, held, 4, 6)
    wait_for(page, lambda: alice.names(home) == [])
