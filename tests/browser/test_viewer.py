"""The viewer, rendered Markdown and the text editor."""

import pytest
from playwright.sync_api import expect

from tests.browser.samples import brightness, picture, transparent
from tests.support.accessibility import assert_accessible
from tests.support.browser import PHONE, button, dialog, enter_key, entry, sign_in, wait_for, window


def store(client, path, content, content_type="text/plain", **headers):
    assert client.put(path, content, headers={"Content-Type": content_type, **headers}).status in (200, 201)
    return path


def shows(page, name):
    expect(page.locator("#viewer h2").first).to_have_text(name)


def test_files_that_are_typed_by_their_names_run_no_script(page, daemon, alice, home):
    script = "<script>localStorage.ran = 'yes'</script>"
    alice.stored(f"{home}/a.html", script.encode())
    alice.stored(f"{home}/b.svg", f'<svg xmlns="http://www.w3.org/2000/svg">{script}</svg>'.encode())
    page.wait_for_selector("text=2 items")
    entry(page, "a.html").click()
    expect(page.locator("#viewer")).to_contain_text(script)
    button(page, "Next").click()
    shows(page, "b.svg")
    with page.context.browser.new_page(extra_http_headers=alice.authorization(), ignore_https_errors=True) as tab:
        for name in ("a.html", "b.svg"):
            assert tab.goto(f"{daemon.origin}/v1/files{home}/{name}").status == 200
            assert tab.evaluate("origin") == "null"
    assert page.evaluate("localStorage.ran") is None


def test_kinds(page, alice, home):
    store(alice, f"{home}/a.png", picture(), "image/png")
    store(alice, f"{home}/b.html", b"<script>document.title = 'bad'</script>", "text/html")
    store(alice, f"{home}/c.pdf", b"%PDF-1.4\n", "application/pdf")
    store(alice, f"{home}/d.BMP", picture(5, 5, "BMP"), "application/octet-stream")
    store(alice, f"{home}/e.bin", b"\0", "application/octet-stream")
    store(alice, f"{home}/f.mp4", b"damaged", "video/mp4")
    page.wait_for_selector("text=6 items")
    entry(page, "a.png").click()
    expect(page.locator("#viewer img")).to_have_js_property("naturalWidth", 2)
    expect(button(page, "Previous")).to_be_disabled()
    assert_accessible(page)
    page.keyboard.press("ArrowRight")
    page.wait_for_selector("#viewer pre:has-text('<script>')")
    button(page, "Next").click()
    shows(page, "c.pdf")
    button(page, "Next").click()
    expect(page.locator("#viewer img")).to_have_js_property("naturalWidth", 5)
    button(page, "Next").click()
    page.wait_for_selector("text=No preview is available")
    button(page, "Next").click()
    page.wait_for_selector("text=cannot play the file")
    expect(button(page, "Next")).to_be_disabled()
    button(page, "Previous").click()
    shows(page, "e.bin")
    assert "bad" not in page.title()


def test_back_closes_the_viewer(page, alice, home):
    for name in ("a.txt", "b.txt"):
        store(alice, f"{home}/box/{name}", b"text")
    entry(page, "box").click()
    folder = page.url
    for close in (page.go_back, lambda: page.keyboard.press("Escape")):
        entry(page, "a.txt").click()
        page.keyboard.press("ArrowRight")
        shows(page, "b.txt")
        close()
        expect(page.locator("dialog")).to_have_count(0)
        assert page.url == folder
    page.go_back()
    entry(page, "box").wait_for()


def test_focus_follows_the_viewer(page, alice, home):
    for name in ("a.txt", "b.txt", "c.txt"):
        store(alice, f"{home}/{name}", name.encode())
    page.wait_for_selector("text=3 items")
    entry(page, "a.txt").click()
    page.click("#viewer pre")
    for name in ("b.txt", "c.txt"):
        page.keyboard.press("ArrowRight")
        shows(page, name)
    page.keyboard.press("Escape")
    page.locator("#viewer").wait_for(state="detached")
    page.keyboard.press("F2")
    expect(page.get_by_label("Name", exact=True)).to_have_value("c.txt")


def test_swipe(browser, daemon, alice, home):
    for name in ("a.png", "b.png"):
        store(alice, f"{home}/{name}", picture(400, 400), "image/png")
    with window(browser, viewport=PHONE, has_touch=True, is_mobile=True) as page:
        sign_in(page, daemon.origin, daemon.keys["alice"], home)
        entry(page, "a.png").tap()
        session = page.context.new_cdp_session(page)
        for start, end, name in ((280, 80, "b.png"), (80, 280, "a.png")):
            page.wait_for_selector("#viewer img")
            moves = [("touchMove", [start + (end - start) * step / 10]) for step in range(1, 11)]
            for kind, xs in (("touchStart", [start]), *moves, ("touchEnd", [])):
                points = [{"x": x, "y": 350} for x in xs]
                session.send("Input.dispatchTouchEvent", {"type": kind, "touchPoints": points})
            shows(page, name)
        assert_accessible(page)
        assert page.is_visible("#viewer")


def test_late_content_is_not_shown_as_the_next_file(page, alice, home):
    for name in ("a.txt", "b.txt"):
        store(alice, f"{home}/{name}", name.encode())
    page.wait_for_selector("text=2 items")
    held = []
    page.route("**/v1/files/**/a.txt", held.append)
    entry(page, "a.txt").click()
    wait_for(page, lambda: held)
    with page.expect_event("requestfailed", lambda request: request.url.endswith("/a.txt")):
        page.keyboard.press("ArrowRight")
    expect(page.locator("#viewer pre")).to_have_text("b.txt")


@pytest.fixture
def unprotected(browser, daemon, home):
    """The web UI without its content security policy, which would hide a failure of the sanitizer."""
    with window(browser, bypass_csp=True) as page:
        sign_in(page, daemon.origin, daemon.keys["alice"], home)
        yield page


def test_markdown(unprotected, alice, home):
    page = unprotected
    store(alice, f"{home}/docs/img/a b.png", picture(), "image/png")
    store(alice, f"{home}/other.txt", b"the other file")
    text = """# Title

- [x] done

| a | b |
|---|---|
| 1 | 2 |

![Local](<img/a b.png>) ![Remote](http://127.0.0.1:1/tracker.png) [Other](../other.txt) [Site](https://example.org/)

<script>document.title = "bad"</script><img src="x" onerror="document.title = 'bad'" alt="x">
<img src="%2e%2e%2f%2e%2e%2f%2e%2e%2fme" alt="Escape">
<a href="javascript:alert(1)" id="list" class="toast">Script</a>
<form action="https://example.org/"><input type="password"></form><iframe src="/"></iframe>
"""
    store(alice, f"{home}/docs/read me.md", text.encode(), "application/octet-stream")
    urls = []
    page.on("request", lambda request: urls.append(request.url))
    entry(page, "docs").click()
    entry(page, "read me.md").click()
    article = page.locator("article")
    expect(article.locator("h1")).to_have_text("Title")
    expect(article.locator("li")).to_have_text("☑ done")
    expect(article.get_by_alt_text("Local")).to_have_js_property("naturalWidth", 2)
    assert article.locator("td").all_inner_texts() == ["1", "2"]
    forbidden = (
        "script, form, input, iframe, [onerror], [id], [class], [href^=javascript], [alt=Remote], [alt=Escape]"
    )
    assert article.locator(forbidden).count() == 0
    assert article.get_by_role("link", name="Site").get_attribute("rel") == "noopener noreferrer"
    assert_accessible(page)
    article.get_by_role("link", name="Other").click()
    expect(page.locator("#viewer pre")).to_have_text("the other file")
    assert "bad" not in page.title()
    assert {url.split("/")[2] for url in urls} == {page.url.split("/")[2]}


def test_markdown_headings_and_front_matter(page, alice, home):
    filler = "text\n\n" * 60
    links = "[Here](#größe--more-1) [There](b.md#end)"
    text = f"---\ntitle: <b>Plan</b>\n---\n{links}\n\n## Größe & more\n{filler}## Größe & more\n{filler}"
    store(alice, f"{home}/a.md", text.encode())
    store(alice, f"{home}/b.md", f"{filler}# End".encode())
    entry(page, "a.md").click()
    expect(page.locator("article pre")).to_have_text("title: <b>Plan</b>")
    expect(page.locator("article h2")).to_have_count(2)
    page.get_by_role("link", name="Here", exact=True).click()
    expect(page.locator("article h2").last).to_be_in_viewport()
    page.get_by_role("link", name="There", exact=True).click()
    expect(page.locator("article h1")).to_be_in_viewport()


def test_text_is_recognized_by_its_content(page, alice, home):
    types = {".env.local": "application/octet-stream", "a.php": "application/x-php", "b.ts": "video/mp2t"}
    for name, content_type in (types | {"README": "application/octet-stream"}).items():
        store(alice, f"{home}/{name}", f"{name} ü".encode(), content_type)
    store(alice, f"{home}/z.dat", b"valid UTF-8\x01\x02", "application/octet-stream")
    page.wait_for_selector("text=5 items")
    for name in (*types, "README"):
        page.evaluate("(hash) => (location.hash = hash)", f"{home}?view={home}/{name}")
        expect(page.locator("#viewer pre")).to_have_text(f"{name} ü")
        expect(button(page, "Edit")).to_be_visible()
    button(page, "Next").click()
    page.wait_for_selector("text=No preview is available")
    assert button(page, "Edit").count() == 0


@pytest.mark.parametrize("charset", ["us-ascii", "iso-8859-1"])
@pytest.mark.full_if(charset="us-ascii")
def test_ascii_with_another_label_becomes_utf_8(page, alice, home, charset):
    path = store(alice, f"{home}/a.txt", b"plain", f"text/plain; charset={charset}")
    start_editing(page, "a.txt", "Grüße")
    button(page, "Save").click()
    expect(page.locator("#editor [role=status]")).to_have_text("Saved")
    found = alice.get(path)
    assert (found.body, found["Content-Type"]) == ("Grüße".encode(), "text/plain; charset=utf-8")


def start_editing(page, name, text):
    entry(page, name).click()
    button(page, "Edit").click()
    page.get_by_label("Content").fill(text)


def test_edit_preserves_attributes_and_encoding(page, alice, admin, home):
    headers = {"X-CallFS-Tags": "city=K%C3%B6ln", "X-CallFS-Meta-Order": "7", "Cache-Control": "max-age=3600"}
    path = store(alice, f"{home}/a.csv", "\ufeffa\r\nü\r\n".encode(), "text/csv", **headers)
    alice.patch(path, mode="0600")
    entry(page, "a.csv").click()
    button(page, "Edit").click()
    expect(page.get_by_label("Content")).to_have_value("a\nü\n")
    for text in ("first\n", "second\nö\n"):
        page.get_by_label("Content").fill(text)
        expect(dialog(page).get_by_role("status")).to_have_text("Unsaved changes")
        page.keyboard.press("Control+s")
        expect(dialog(page).get_by_role("status")).to_have_text("Saved")
    assert_accessible(page)
    found = alice.get(path)
    assert found.body == "\ufeffsecond\r\nö\r\n".encode()
    expected = headers | {"Content-Type": "text/csv", "X-CallFS-Mode": "0600"}
    assert {name: found[name] for name in expected} == expected
    page.keyboard.press("Escape")
    expect(page.locator("#viewer pre")).to_have_text("second\nö\n")


def test_edit_drops_facts_about_the_old_content(page, alice, home):
    facts = ("Mtime", "Md5chksum", "S3cmd-Attrs", "Src_last_modified_millis", "Sha256")
    headers = {f"X-CallFS-Meta-{name}": "1" for name in (*facts, "Hashtag", "Due-Date")}
    path = store(alice, f"{home}/a.txt", b"first", **headers)
    start_editing(page, "a.txt", "second")
    page.keyboard.press("Control+s")
    expect(dialog(page).get_by_role("status")).to_have_text("Saved")
    found = alice.get(path)
    assert [name for name in headers if found.get(name)] == ["X-CallFS-Meta-Hashtag", "X-CallFS-Meta-Due-Date"]


def test_edit_conflict(page, alice, home):
    path = store(alice, f"{home}/a.txt", b"first")
    alice.patch(path, mode="0600")
    start_editing(page, "a.txt", "mine")
    store(alice, path, b"theirs")
    button(page, "Save").click()
    page.wait_for_selector("text=Not saved")
    assert_accessible(page)
    button(page, "Save as a copy").click()
    page.get_by_label("Name", exact=True).fill("a.txt")
    page.keyboard.press("Enter")
    page.wait_for_selector("text=a.txt already exists.")
    page.get_by_label("Name", exact=True).fill("b.txt")
    page.keyboard.press("Enter")
    expect(page.locator("#editor h2")).to_have_text("b.txt")
    copy = alice.get(f"{home}/b.txt")
    assert (alice.content(path), copy.body, copy["X-CallFS-Mode"]) == (b"theirs", b"mine", "0600")

    alice.delete(f"{home}/b.txt")
    page.get_by_label("Content").fill("mine again")
    button(page.locator("#editor"), "Save").click()
    button(page, "Overwrite").click()
    expect(page.locator("#editor [role=status]")).to_have_text("Saved")
    assert alice.content(f"{home}/b.txt") == b"mine again"


def test_unsaved_text_survives_back_and_escape(page, alice, home):
    path = store(alice, f"{home}/a.txt", b"first")
    start_editing(page, "a.txt", "mine")
    page.go_back()
    page.locator("#viewer").wait_for(state="detached")
    page.get_by_label("Content").press("Escape")
    button(page, "Cancel").click()
    expect(page.get_by_label("Content")).to_have_value("mine")
    button(page, "Close").click()
    button(page, "Discard").click()
    expect(page.locator("dialog")).to_have_count(0)
    assert alice.content(path) == b"first"


def test_unsaved_text_survives_an_expired_session(blank, daemon, alice, admin, home):
    path, key = store(alice, f"{home}/a.txt", b"first"), admin.create_key(user="alice")
    sign_in(blank, daemon.origin, key.key, home)
    start_editing(blank, "a.txt", "mine")
    admin.revoke_key(key.id)
    button(blank, "Save").click()
    with blank.context.expect_page() as opened:
        blank.get_by_role("link", name="Sign in in a new tab").click()
    enter_key(opened.value, daemon.keys["alice"])
    expect(blank.locator("#editor [role=alert]")).to_have_count(0)
    button(blank.locator("#editor"), "Save").click()
    expect(blank.locator("#editor [role=status]")).to_have_text("Saved")
    assert alice.content(path) == b"mine"


def test_unsaved_text_survives_a_sign_out_in_another_tab(page, daemon, alice, home):
    path = store(alice, f"{home}/a.txt", b"first")
    start_editing(page, "a.txt", "mine")
    other = page.context.new_page()
    other.goto(daemon.origin)
    other.click("#sign-out")
    expect(dialog(other)).to_contain_text("Another tab has unsaved changes to a.txt.")
    button(dialog(other), "Sign out").click()
    expect(page.locator("#editor [role=alert]")).to_contain_text("Your session has ended.")
    enter_key(other, daemon.keys["carol"])
    expect(page.locator("#editor [role=alert]")).to_contain_text("carol is now signed in.")
    button(page.locator("#editor"), "Save").click()
    other.click("#sign-out")
    button(dialog(other), "Sign out").click()
    enter_key(other, daemon.keys["alice"])
    expect(page.locator("#editor [role=alert]")).to_have_count(0)
    assert alice.content(path) == b"first"
    button(page.locator("#editor"), "Save").click()
    expect(page.locator("#editor [role=status]")).to_have_text("Saved")
    assert alice.content(path) == b"mine"

    wait_for(other, lambda: other.evaluate("navigator.locks.query().then(({ held }) => !held.length)"))
    other.click("#sign-out")
    expect(page.locator("#editor")).to_have_count(0)


def test_a_save_whose_response_was_lost_is_no_conflict(page, alice, home):
    path = store(alice, f"{home}/a.txt", b"first")
    start_editing(page, "a.txt", "mine")

    def lose(route):
        if route.request.method == "PUT":
            route.fetch()
            route.abort()
        else:
            route.fallback()

    page.route("**/v1/files/**", lose)
    button(page, "Save").click()
    expect(page.locator("#editor [role=alert]")).to_have_text("Cannot reach the server.")
    page.unroute("**/v1/files/**")
    page.get_by_label("Content").fill("mine, and more")
    button(page, "Save").click()
    expect(page.locator("#editor [role=status]")).to_have_text("Saved")
    assert alice.content(path) == b"mine, and more"


@pytest.mark.parametrize("name", ["a.png", "a.webm"])
def test_a_failed_request_is_not_blamed_on_the_format(page, alice, home, name):
    page.route(f"**/v1/files/**/{name}*", lambda route: route.abort())
    alice.stored(f"{home}/{name}", picture())
    entry(page, name).click()
    expect(page.locator("#viewer .notice p")).to_have_text("Cannot reach the server.")


def test_a_transparent_picture_has_a_background(page, alice, home):
    page.emulate_media(color_scheme="dark")
    store(alice, f"{home}/a.png", transparent(), "image/png")
    wait_for(page, lambda: brightness(entry(page, "a.png").locator("img")) > 150)
    entry(page, "a.png").click()
    wait_for(page, lambda: brightness(page.locator(".stage img")) > 150)


def test_a_notification_does_not_cover_a_document(page, alice, home):
    page.set_viewport_size(PHONE)
    for name in ("a" * 100, "b"):
        store(alice, f"{home}/{name}.txt", b"line\n" * 100)
    page.wait_for_selector("text=2 items")
    entry(page, "a" * 100 + ".txt").click()
    button(page.locator("#viewer"), "Delete").click()
    button(page.get_by_role("dialog", name="Delete a"), "Delete").click()
    shows(page, "b.txt")
    document, toast = (page.locator(f"#viewer {each}").bounding_box() for each in ("pre", ".toast"))
    assert document["y"] + document["height"] <= toast["y"]


@pytest.mark.parametrize("encoding", ["utf-16", "cp1252"])
def test_other_encodings_are_shown_but_not_edited(page, alice, home, encoding):
    store(alice, f"{home}/a.txt", "Grüße €".encode(encoding))
    entry(page, "a.txt").click()
    expect(page.locator("#viewer pre")).to_have_text("Grüße €")
    button(page, "Edit").click()
    expect(page.get_by_role("alert")).to_contain_text("Only UTF-8 text can be edited")


def test_no_editing_without_permission_or_above_the_limit(page, alice, bob, home):
    store(bob, f"{home}/a.txt", b"text")
    store(alice, f"{home}/b.txt", b"x" * 2_000_001)
    page.wait_for_selector("text=2 items")
    entry(page, "a.txt").click()
    page.wait_for_selector("#viewer pre")
    assert button(page, "Edit").count() == 0
    button(page, "Next").click()
    expect(page.get_by_role("alert")).to_contain_text("more than 2 MB")
    assert button(page, "Edit").count() == 0


def test_new_text_file(page, alice, home):
    button(page, "New text file").click()
    page.keyboard.type("Plan\n")
    page.get_by_label("Content").fill("# Plan")
    button(page, "Save").click()
    expect(dialog(page).get_by_role("status")).to_have_text("Saved")
    assert alice.content(f"{home}/Plan.md") == b"# Plan"
