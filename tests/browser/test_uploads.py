"""Uploading through the web UI."""

import hashlib
import os
import re
import threading
from contextlib import closing
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

from tests.acceptance.test_webdav import LOCK, asked
from tests.browser.samples import picture
from tests.support.accessibility import assert_accessible
from tests.support.browser import button, enter_key, entry, select, set_constant, sign_in, wait_for, window
from tests.support.daemon import callfs
from tests.support.diskless import RecordedBucket
from tests.support.tcpswitch import TcpSwitch

SMALL_CHUNK = 5 << 20
TWO_SMALL_CHUNKS = bytes(range(256)) * 32_000


def open_empty(page, origin, daemon, folder):
    sign_in(page, origin, daemon.keys["alice"], folder)
    page.wait_for_selector("text=This folder is empty")


@pytest.fixture
def folder(tmp_path):
    """A local folder to upload."""
    inner = tmp_path / "holiday" / "day 1"
    inner.mkdir(parents=True)
    (inner / "ä b.txt").write_text("first day")
    (tmp_path / "holiday" / "picture.png").write_bytes(picture())
    return tmp_path / "holiday"


def use_small_chunks(page):
    """Shrink the chunks for a test that intercepts them. Playwright copies each body, and 32 MiB takes seconds."""
    set_constant(page, "uploads/sending.js", "CHUNK_BYTES", SMALL_CHUNK)


def contents(folder):
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_upload_and_replace(page, alice, home, folder):
    """Files keep their modification times, and replace existing ones only on request."""
    page.set_input_files("#pick-folder", str(folder))
    page.wait_for_selector("text=Uploads finished")
    entry(page, "holiday").wait_for()
    assert alice.content(f"{home}/holiday/day 1/ä b.txt") == b"first day"
    known = alice.head(f"{home}/holiday/picture.png")
    assert known["Content-Type"] == "image/png"
    assert abs(float(known["X-CallFS-MTime"][17:-1]) - (folder / "picture.png").stat().st_mtime % 60) < 0.01
    button(page, "Close").click()
    (folder / "picture.png").write_bytes(b"new")
    page.set_input_files("#pick-folder", str(folder))
    page.wait_for_selector("text=picture.png already exists.")
    assert alice.content(f"{home}/holiday/picture.png") == picture()
    button(page, "Replace").click()
    page.wait_for_selector("text=Uploads finished")
    assert alice.content(f"{home}/holiday/picture.png") == b"new"


@pytest.mark.parametrize("size", [4, 9_000_000], ids=["small", "resumable"])
def test_keep_both(page, alice, bob, home, tmp_path, size):
    for name in ("a.txt", "a (2).txt"):
        alice.stored(f"{home}/{name}", b"old")
    alice.patch(f"{home}/a.txt", mode="0600")
    (tmp_path / "a.txt").write_bytes(bytes(size))
    page.set_input_files("#pick-files", str(tmp_path / "a.txt"))
    expect(page.locator("#uploads")).to_contain_text(re.compile("1 file not uploaded yet.*0 of 1"))
    button(page, "Keep both").click()
    expect(page.locator("#uploads")).to_contain_text(re.compile("Uploads finished.*1 of 1"))
    expect(page.locator("#uploads")).to_contain_text("a.txt was saved as a (3).txt")
    assert bob.get(f"{home}/a (3).txt").status == 403
    assert [alice.content(f"{home}/a{suffix}.txt") for suffix in ("", " (2)", " (3)")] == [
        b"old",
        b"old",
        bytes(size),
    ]


@pytest.mark.parametrize(("overwrites", "text"), [(False, "No version is kept here"), (True, "as a version")])
def test_replace_says_whether_it_can_be_undone(page, alice, admin, home, folder, overwrites, text):
    admin.set_policy(home, history={"keep": 3600, "overwrites": overwrites})
    alice.stored(f"{home}/picture.png", b"old")
    page.set_input_files("#pick-files", str(folder / "picture.png"))
    expect(page.locator("#uploads")).to_contain_text(text)
    assert_accessible(page)
    button(page, "Skip").click()
    expect(page.locator("#uploads")).to_contain_text(re.compile("1 file skipped.*0 of 1"))


@pytest.mark.parametrize(("status", "code"), [(409, "CONFLICT"), (423, "RESOURCE_LOCKED")])
@pytest.mark.full_if(status=423)
def test_a_large_upload_gives_up_and_can_be_retried(page, alice, home, tmp_path, status, code):
    (tmp_path / "film").write_bytes(bytes(8_000_001))
    use_small_chunks(page)
    page.reload()
    # Shorten the delays between attempts, but not the time for which the result stays visible.
    page.evaluate("() => { const wait = setTimeout; setTimeout = (f, ms) => wait(f, ms > 15000 ? ms : ms / 100); }")
    refusal = {"status": status, "json": {"code": code, "message": "it is in use"}}
    page.route("**/v1/uploads/*", lambda route: route.fulfill(**refusal))
    page.set_input_files("#pick-files", str(tmp_path / "film"))
    expect(page.locator("#uploads")).to_contain_text(re.compile("1 upload failed.*It is in use"))
    page.unroute("**/v1/uploads/*")
    button(page, "Retry").click()
    expect(page.locator("#uploads")).to_contain_text(re.compile("Uploads finished.*1 of 1"))
    assert alice.content(f"{home}/film") == bytes(8_000_001)


@pytest.mark.full
def test_a_large_upload_to_a_node_without_a_disk(blank, start_daemon, tmp_path, needs_moto):
    (tmp_path / "film").write_bytes(content := os.urandom(34 << 20))
    with closing(RecordedBucket()) as bucket:
        daemon = start_daemon(bucket.settings())
        open_empty(blank, daemon.origin, daemon, "/")
        blank.set_input_files("#pick-files", str(tmp_path / "film"))
        blank.wait_for_selector("text=Uploads finished")
        assert bucket.traffic.content == (len(content), len(content))  # a single request would fetch nothing
        assert daemon.client().content("/film") == content


def test_transfers_over_http2(browser, start_daemon, tmp_path):
    """The browser uploads more than the largest receive window, and makes more requests than there are streams."""
    daemon, content = start_daemon(secure=True), os.urandom(20 << 20)
    (tmp_path / "large").write_bytes(content)
    with window(browser) as page:
        open_empty(page, daemon.origin, daemon, "/")
        assert page.evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol") == "h2"
        page.set_input_files("#pick-files", str(tmp_path / "large"))
        page.wait_for_selector("text=Uploads finished")
        script = """(key) => {
            const read = async (range) => {
                const headers = { Authorization: `Bearer ${key}`, ...range };
                const response = await fetch("/v1/files/large", { headers, cache: "no-store" });
                const digest = await crypto.subtle.digest("SHA-256", await response.arrayBuffer());
                return [...new Uint8Array(digest)];
            };
            const ranges = Array.from({ length: 150 }, (_, start) => ({ Range: `bytes=${start}-99999` }));
            return Promise.all([{}, ...ranges].map(read));
        }"""
        digests = page.evaluate(script, daemon.keys["alice"])
    expected = [content, *(content[start:100_000] for start in range(150))]
    assert digests == [list(hashlib.sha256(part).digest()) for part in expected]


def test_dropped_folder(page, alice, home, folder):
    for number in range(120):  # the browser lists 100 entries at a time
        (folder / f"{number}.txt").write_text("text")
    (folder / "empty").mkdir()
    data = {"items": [], "files": [str(folder)], "dragOperationsMask": 1}
    browser = page.context.new_cdp_session(page)
    for step in ("dragEnter", "dragOver", "drop"):
        browser.send("Input.dispatchDragEvent", {"type": step, "x": 400, "y": 400, "data": data})
    page.wait_for_selector("text=Uploads finished")
    assert page.inner_text("#uploads .hint").startswith("123 of 123")
    assert alice.exists(f"{home}/holiday/empty")


def test_upload_resumes_after_an_outage(blank, daemon, alice, home, tmp_path):
    content = bytes(range(256)) * 200_000
    (tmp_path / "film").write_bytes(content)
    line = TcpSwitch(daemon.port)
    try:
        open_empty(blank, f"https://127.0.0.1:{line.port}", daemon, home)
        blank.set_input_files("#pick-files", str(tmp_path / "film"))
        line.down()
        blank.wait_for_selector("text=Waiting for the connection")
        threading.Timer(0.5, line.up).start()
        blank.wait_for_selector("text=Uploads finished")
        assert alice.content(f"{home}/film") == content
    finally:
        line.down()


def test_the_panel_stops_waiting_when_bytes_flow_again(page, tmp_path):
    """A chunk can take minutes, so the panel must not wait for its response."""
    (tmp_path / "film").write_bytes(TWO_SMALL_CHUNKS)
    page.evaluate("() => { window.held = []; XMLHttpRequest.prototype.send = function () { held.push(this); }; }")
    page.set_input_files("#pick-files", str(tmp_path / "film"))
    wait_for(page, lambda: page.evaluate("held.length") == 1)
    page.evaluate("held[0].dispatchEvent(new ProgressEvent('error'))")
    wait_for(page, lambda: page.evaluate("held.length") == 2)
    expect(page.locator("#uploads")).to_contain_text("Waiting for the connection")
    page.evaluate("held[1].upload.dispatchEvent(new ProgressEvent('progress', { loaded: 1000 }))")
    expect(page.locator("#uploads")).to_contain_text("Uploading 1 file")
    page.on("dialog", lambda dialog: dialog.accept())


def test_round_trip(blank, daemon, nobody, home, folder, tmp_path):
    """A folder is uploaded despite two outages, shared, and downloaded with ``callfs sync``."""
    (folder / "film.mp4").write_bytes(TWO_SMALL_CHUNKS)
    use_small_chunks(blank)
    line = TcpSwitch(daemon.port)
    cuts: list[str] = []

    def cut_before_each_chunk(route):
        offset = route.request.headers.get("upload-offset")
        if offset and offset not in cuts:
            cuts.append(offset)
            line.down()
        route.continue_()

    try:
        open_empty(blank, f"https://127.0.0.1:{line.port}", daemon, home)
        blank.route("**/v1/uploads/*", cut_before_each_chunk)
        blank.set_input_files("#pick-folder", str(folder))
        for count in (1, 2):
            wait_for(blank, lambda count=count: len(cuts) == count)
            blank.wait_for_selector("text=Waiting for the connection")
            line.up()
        blank.wait_for_selector("text=Uploads finished")
        entry(blank, "holiday").click()
        select(blank, "film.mp4")
        button(blank, "Share").click()
        blank.click("text=Create link")
        blank.wait_for_selector("text=Link created")
        link = urlsplit(blank.get_by_label("Link address").input_value()).path
    finally:
        line.down()
    assert nobody.request("GET", link).body == (folder / "film.mp4").read_bytes()
    server = {"CALLFS_CLIENT_URL": daemon.origin, "CALLFS_CLIENT_KEY": daemon.keys["alice"]}
    server["CALLFS_CLIENT_CA_FILE"] = str(daemon.cert_path)
    synced = callfs("sync", f":{home}/holiday", str(tmp_path / "back"), environment=server)
    assert synced.returncode == 0, synced.stderr
    assert contents(tmp_path / "back") == contents(folder)


def test_lost_response(page, alice, home, folder):
    """A file whose response was lost is not reported as a conflict, but a different file at its path is."""
    lost: list[str] = []

    def lose_the_first(route):
        if route.request.method != "PUT" or route.request.url in lost:
            return route.continue_()
        lost.append(route.request.url)
        if route.request.url.endswith("picture.png"):
            assert route.fetch(post_data=picture()).status == 201
        else:
            alice.stored(f"{home}/holiday/day 1/ä b.txt", b"other day")
        return route.abort("connectionreset")

    page.route("**/v1/files/**", lose_the_first)
    page.set_input_files("#pick-folder", str(folder))
    page.wait_for_selector("text=ä b.txt already exists.")
    assert len(lost) == 2
    known = alice.head(f"{home}/holiday/picture.png")
    assert abs(float(known["X-CallFS-MTime"][17:-1]) - (folder / "picture.png").stat().st_mtime % 60) < 0.01


def test_pause_and_reload(page, alice, home, tmp_path):
    """A large upload resumes at its offset after a pause, and after the page is reloaded."""
    film = tmp_path / "film"
    film.write_bytes(TWO_SMALL_CHUNKS)
    use_small_chunks(page)
    page.reload()
    page.wait_for_selector("text=This folder is empty")
    offsets: list[str] = []

    def only_the_first_chunk(route):
        if route.request.method == "PATCH":
            offsets.append(route.request.headers["upload-offset"])
            if offsets[-1] != "0":
                return  # the request stays pending
        route.continue_()

    page.route("**/v1/uploads/*", only_the_first_chunk)
    page.set_input_files("#pick-files", str(film))
    wait_for(page, lambda: len(offsets) == 2)
    button(page, "Pause").click()
    page.wait_for_selector("text=Paused")
    button(page, "Resume").click()
    wait_for(page, lambda: len(offsets) == 3)
    page.on("dialog", lambda dialog: dialog.accept())
    page.reload()
    page.wait_for_selector("text=was interrupted")
    expect(page.locator("#uploads p.hint")).to_contain_text("5.2 MB of 8.2 MB")
    page.unroute("**/v1/uploads/*")
    page.on("request", lambda request: offsets.append(request.headers.get("upload-offset", "")))
    page.set_input_files("#uploads input", str(film))
    page.wait_for_selector("text=Uploads finished")
    assert [offset for offset in offsets if offset] == ["0", *[str(SMALL_CHUNK)] * 3]
    assert alice.content(f"{home}/film") == film.read_bytes()
    page.reload()
    entry(page, "film").wait_for()
    expect(page.locator("#uploads")).to_have_count(0)


def test_finished_upload_of_a_deleted_file(page, alice, home, tmp_path):
    """A finished upload that the page still remembers is repeated if its file is gone."""
    film = tmp_path / "film"
    film.write_bytes(b"film" * 3_000_000)
    page.evaluate("() => { IDBObjectStore.prototype.delete = () => {}; }")
    page.set_input_files("#pick-files", str(film))
    page.wait_for_selector("text=Uploads finished")
    assert alice.request("DELETE", f"/v1/files{home}/film").status == 204
    page.reload()
    page.wait_for_selector("text=was interrupted")
    page.set_input_files("#pick-files", str(film))
    page.wait_for_selector("text=Uploads finished")
    assert alice.content(f"{home}/film") == film.read_bytes()


def test_failure_is_not_reported_as_success(page, admin, home, folder):
    # Concurrent uploads can exceed a quota together, so the picture must exceed it on its own.
    admin.set_policy(home, quota={"bytes": len(picture()) - 1})
    page.set_input_files("#pick-folder", str(folder))
    page.wait_for_selector("text=1 upload failed")
    assert "quota" in page.inner_text("#uploads li")
    assert_accessible(page)


def test_a_file_in_place_of_the_folder_fails_the_upload(page, alice, home, folder):
    alice.patch(alice.stored(f"{home}/holiday", b"a file"), mode="0600")
    page.set_input_files("#pick-folder", str(folder))
    page.wait_for_selector("text=2 uploads failed")
    assert "is a file" in page.inner_text("#uploads li")
    assert alice.content(f"{home}/holiday") == b"a file"


@pytest.mark.parametrize("below", ["", "/holiday"])
def test_private_folder_moved_during_the_upload(page, alice, home, folder, below):
    """Neither running nor queued uploads recreate the folder, which would then be public."""
    for name in ("film", "other film"):
        (folder / name).write_bytes(b"film" * 3_000_000)
    alice.made(f"{home}/holiday")
    alice.patch(home + below, mode="0700")
    held = []

    def hold_three_bodies(route):
        held.append(route) if route.request.method in ("PUT", "PATCH") and len(held) < 3 else route.continue_()

    page.route("**/v1/{files,uploads}/**", hold_three_bodies)
    page.set_input_files("#pick-folder", str(folder))
    wait_for(page, lambda: len(held) == 3)
    assert alice.patch(home + below, destination=f"{home} moved").status == 200
    for route in held:
        route.continue_()
    page.wait_for_selector("text=4 uploads failed")
    assert all("was moved" in text for text in page.locator("#uploads li").all_inner_texts())
    assert not alice.exists(home + below)


def test_private_folder_moved_before_its_uploads_start(page, alice, home, folder):
    alice.made(f"{home}/holiday")
    alice.patch(f"{home}/holiday", mode="0700")
    held = []
    page.route("**/v1/files/**/picture.png", held.append, times=1)
    page.set_input_files("#pick-files", str(folder / "picture.png"))
    wait_for(page, lambda: held)
    button(page, "Pause").click()
    with page.expect_response("**/v1/grants/**/holiday?*"):
        page.set_input_files("#pick-folder", str(folder))
    alice.patch(f"{home}/holiday", destination=f"{home}/moved")
    button(page, "Resume").click()
    page.wait_for_selector("text=2 uploads failed")
    assert alice.names(home) == ["moved", "picture.png"]


def test_a_locked_file_fails_the_upload(page, alice, home, folder):
    path = alice.stored(f"{home}/picture.png", b"open in an editor")
    assert asked(alice, "LOCK", path, LOCK).status == 200
    page.set_input_files("#pick-files", str(folder / "picture.png"))
    button(page, "Replace").click()
    page.wait_for_selector("text=1 upload failed")
    assert "locked" in page.inner_text("#uploads li")


def test_append_key_keeps_the_modification_time(blank, daemon, alice, admin, home, folder):
    os.utime(folder / "picture.png", (0, 1_000_000_000))
    sign_in(blank, daemon.origin, admin.create_key(user="alice", level="append").key, home)
    blank.set_input_files("#pick-files", str(folder / "picture.png"))
    blank.wait_for_selector("text=Uploads finished")
    assert alice.head(f"{home}/picture.png")["X-CallFS-MTime"].startswith("2001-09-09T01:46:40")


def test_expired_session_pauses_uploads(blank, daemon, alice, admin, home, folder):
    key = admin.create_key(user="alice")
    sign_in(blank, daemon.origin, key.key, home)
    blank.wait_for_selector("text=This folder is empty")
    held = []
    blank.route("**/v1/files/**/*.{png,txt}", held.append, times=2)
    blank.set_input_files("#pick-folder", str(folder))
    wait_for(blank, lambda: len(held) == 2)
    # Without the listing's requests, only the uploads can notice the revocation.
    blank.click("#shared")
    blank.wait_for_selector("main :is(.cards, .empty)")
    admin.revoke_key(key.id)
    held[0].continue_()
    enter_key(blank, daemon.keys["alice"])
    button(blank, "Resume").click()
    blank.wait_for_selector("text=Uploads finished")
    assert alice.content(f"{home}/holiday/picture.png") == picture()


def test_interrupted_upload_is_shown_only_to_its_user(page, daemon, tmp_path):
    (tmp_path / "film").write_bytes(b"film" * 3_000_000)
    held = []
    page.route("**/v1/uploads/*", held.append)
    page.set_input_files("#pick-files", str(tmp_path / "film"))
    wait_for(page, lambda: held)
    page.on("dialog", lambda dialog: dialog.accept())
    page.reload()
    page.wait_for_selector("text=was interrupted")
    page.click("#sign-out")
    enter_key(page, daemon.keys["bob"])
    page.wait_for_selector("#list")
    assert page.locator("#uploads").count() == 0
