"""An upload is a batch that survives reloads, sign-outs and changes on both sides."""

import base64
import hashlib
import os
import random
import re

import pytest
from playwright.sync_api import expect

from tests.browser.test_uploads import contents, open_empty
from tests.support import upload_faults
from tests.support.accessibility import assert_accessible
from tests.support.browser import button, dialog, enter_key, entry, set_constant, wait_for
from tests.support.tcpswitch import TcpSwitch
from tests.support.upload_faults import advance, allow, drop

_SHA256 = """async (sizes) => {
  const { sha256 } = await import(new URL("uploads/digests.js", document.querySelector("script[src]").src));
  return Promise.all(sizes.map((size) => sha256(new Blob([new Uint8Array(size).map((_, index) => index)]))));
}"""
_SAVED = """async () => {
  const result = (request) => new Promise((resolve) => { request.onsuccess = () => resolve(request.result); });
  const database = await result(indexedDB.open("callfs-uploads"));
  const pages = await result(database.transaction("pages").objectStore("pages").getAll());
  return pages.flat().filter(({ state }) => state === "stored").length;
}"""
_CHOOSE_MANY = """(count) => {
  window.writes = 0;
  const put = IDBObjectStore.prototype.put;
  IDBObjectStore.prototype.put = function (...values) { window.writes++; return put.apply(this, values); };
  // Only the first files are read. Creating the others would take the browser longer than the rest of the test.
  const fileOf = (name, isRead) => (isRead ? new File(["x"], name) : { name, size: 1 });
  const files = Array.from({ length: count }, (_, number) => fileOf(`${100000 + number}.jpg`, number < 50));
  const input = document.querySelector("#pick-files, input#files");
  Object.defineProperty(input, "files", { value: files });
  input.dispatchEvent(new Event("change"));
}"""


def tree(client, folder):
    """Return the content of each file below a folder of the server."""
    return {
        each.path.removeprefix(f"{folder}/"): client.read(each.path)
        for each in client.list(folder, recursive=True)
        if not each.is_directory
    }


def make_card(tmp_path, count):
    card = tmp_path / "card"
    (card / "DCIM").mkdir(parents=True)
    for number in range(count):
        (card / "DCIM" / f"{number:03}.jpg").write_bytes(random.Random(number).randbytes(1000))
    return card


def panel(page):
    return page.locator("#uploads")


def choose_again(page, card):
    panel(page).locator("input[webkitdirectory]").set_input_files(card)


def finish(page):
    allow(page)
    expect(panel(page)).to_contain_text("Uploads finished")


@pytest.fixture
def card(tmp_path):
    return make_card(tmp_path, 10)


@pytest.fixture
def gated(blank, daemon, home):
    """The web UI in an empty folder. Its uploads wait until the test allows them."""
    upload_faults.install(blank)
    open_empty(blank, daemon.origin, daemon, home)
    return blank


def test_a_camera_card_arrives_exactly_once(blank, daemon, admin, home, tmp_path):
    """The page is reloaded twice, the network drops, and the user signs in again."""
    card = make_card(tmp_path, 200)
    (card / "film.mp4").write_bytes(os.urandom(40 << 20))
    cursor = admin.changes(home).cursor
    upload_faults.install(blank)
    line = TcpSwitch(daemon.port)
    try:
        open_empty(blank, f"https://127.0.0.1:{line.port}", daemon, home)
        blank.set_input_files("#pick-folder", card)
        for _ in range(2):
            advance(blank, 25, lose=2)
            blank.reload()
            expect(panel(blank)).to_contain_text(re.compile("Unfinished uploads.* of 201.*the folder card"))
            choose_again(blank, card)
        advance(blank, 25)
        line.down()
        advance(blank, 5)
        expect(panel(blank)).to_contain_text("Waiting for the connection")
        line.up()
        advance(blank, 25)
        blank.click("#sign-out")
        expect(dialog(blank)).to_contain_text("still missing")
        button(dialog(blank), "Sign out").click()
        enter_key(blank, daemon.keys["alice"])
        choose_again(blank, card)
        finish(blank)
        expect(panel(blank)).to_contain_text("201 of 201")
    finally:
        line.down()
    assert tree(admin, f"{home}/card") == contents(card)
    written = [each.path for each in admin.changes(home, cursor=cursor).changes if not each.is_directory]
    assert len(written) == len(set(written)) == 201


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_only_equal_content_counts_as_done(gated, admin, home, card, is_interrupted):
    """Another card has a picture with the same name, size and time."""
    gated.set_input_files("#pick-folder", card)
    if is_interrupted:
        advance(gated, 6)
        expect(panel(gated)).to_contain_text("6 of 10")
        wait_for(gated, lambda: gated.evaluate(_SAVED) == 6)
        gated.reload()
    else:
        finish(gated)
    name = min(tree(admin, f"{home}/card"))
    known = (card / name).stat()
    (card / name).write_bytes(bytes(known.st_size))
    os.utime(card / name, ns=(known.st_atime_ns, known.st_mtime_ns))
    allow(gated)
    gated.set_input_files("#pick-folder", card)
    expect(panel(gated)).to_contain_text(re.compile(f"1 file not uploaded yet.*9 of 10.*{name} already exists"))
    button(gated, "Keep both").click()
    finish(gated)
    assert sorted(tree(admin, f"{home}/card").values())[0] == bytes(known.st_size)
    assert len(tree(admin, f"{home}/card")) == 11


def test_a_large_file_is_not_continued_with_other_content(blank, daemon, admin, home, tmp_path):
    upload_faults.install(blank)
    set_constant(blank, "uploads/sending.js", "CHUNK_BYTES", 5 << 20)
    open_empty(blank, daemon.origin, daemon, home)
    film = tmp_path / "film"
    for content, requests in ((bytes(9 << 20), 1), (b"x" * (9 << 20), 0)):
        blank.reload()
        film.write_bytes(content)
        os.utime(film, (0, 1_000_000_000))
        blank.set_input_files("#pick-files", film)
        advance(blank, requests)
    allow(blank)
    expect(panel(blank)).to_contain_text(re.compile("Unfinished uploads.*1 of 2"))
    assert tree(admin, home) == {"film": content}


def test_sha256_without_https(blank, daemon):
    upload_faults.install(blank, is_plain_http=True)
    blank.goto(daemon.origin)
    sizes = [0, 1, 55, 56, 63, 64, 65, (4 << 20) + 70]
    digests = [hashlib.sha256((bytes(range(256)) * 17_000)[:size]).digest() for size in sizes]
    assert blank.evaluate(_SHA256, sizes) == [base64.b64encode(each).decode() for each in digests]


def test_changed_sources_fail_by_name(gated, admin, home, card):
    gated.set_input_files("#pick-folder", card)
    wait_for(gated, lambda: gated.evaluate("gate.held.length"))
    (card / "DCIM/001.jpg").write_bytes(b"edited")
    os.utime(card / "DCIM/001.jpg", (0, 1_000_000_000))
    (card / "DCIM/002.jpg").rename(card / "DCIM/best.jpg")
    allow(gated)
    expect(panel(gated)).to_contain_text(re.compile("2 uploads failed.*2 files: Changed.*00[12].jpg.*00[12].jpg"))
    assert_accessible(gated)
    choose_again(gated, card)
    button(dialog(gated), "Upload the changed file").click()
    expect(panel(gated)).to_contain_text(re.compile("1 upload failed.*No longer in the chosen folder.*002.jpg"))
    assert tree(admin, f"{home}/card") == contents(card)
    button(panel(gated), "Close").click()
    expect(dialog(gated)).to_contain_text("1 file will not be uploaded")
    button(dialog(gated), "Discard").click()
    expect(panel(gated)).to_have_count(0)


@pytest.mark.parametrize("is_deleted", [False, True])
def test_the_folder_disappears(gated, alice, admin, home, card, is_deleted):
    gated.set_input_files("#pick-folder", card)
    advance(gated, 3)
    if is_deleted:
        admin.remove(f"{home}/card", recursive=True)
    else:
        alice.patch(f"{home}/card", destination=f"{home}/trip")
    allow(gated)
    expect(panel(gated)).to_contain_text("10 uploads failed")
    assert not alice.exists(f"{home}/card")
    button(gated, "Create it again and upload" if is_deleted else "Continue there").click()
    finish(gated)
    (name,) = alice.names(home)
    assert (name, tree(admin, f"{home}/{name}")) == ("card" if is_deleted else "trip", contents(card))


@pytest.mark.parametrize("is_plain_http", [False, True])
def test_a_second_tab_takes_over_only_when_the_first_is_closed(blank, daemon, admin, home, card, is_plain_http):
    upload_faults.install(blank, is_plain_http)
    open_empty(blank, daemon.origin, daemon, home)
    blank.set_input_files("#pick-folder", card)
    advance(blank, 3)
    second = blank.context.new_page()
    second.goto(blank.url)
    entry(second, "card").wait_for()
    second.click("#sign-out")
    expect(dialog(second)).to_contain_text("The upload in another tab stops")
    second.keyboard.press("Escape")
    expect(panel(second)).to_have_count(0)
    blank.close()
    choose_again(second, card)
    finish(second)
    assert tree(admin, f"{home}/card") == contents(card)


def test_a_drop_on_a_row_resumes_with_one_click(gated, alice, admin, home, card):
    alice.made(f"{home}/inner")
    (card / "empty").mkdir()
    (card / "12:30.jpg").write_bytes(b"file handles hide this name")
    box = entry(gated, "inner").bounding_box()
    drop(gated, card, x=box["x"] + 150, y=box["y"] + box["height"] / 2)
    wait_for(gated, lambda: gated.evaluate("gate.held.length"))
    gated.reload()
    allow(gated)
    button(gated, "Resume").click()
    expect(panel(gated)).to_contain_text(re.compile("11 of 12.*12:30.jpg"))
    choose_again(gated, card)
    finish(gated)
    assert tree(admin, f"{home}/inner/card") == contents(card)
    assert alice.exists(f"{home}/inner/card/empty")


def test_files_that_are_dropped_again_during_their_upload_arrive_once(gated, admin, home, tmp_path):
    paths = [tmp_path / f"{number}.txt" for number in range(9)]
    for path in paths:
        path.touch()
    for _ in range(2):
        drop(gated, *paths)
        advance(gated, 2)
    finish(gated)
    expect(panel(gated)).to_contain_text("9 of 9")
    assert tree(admin, home) == {path.name: b"" for path in paths}


def test_failures_are_grouped_by_cause(page, admin, home, tmp_path):
    admin.set_policy(home, quota={"bytes": 1})
    page.set_input_files("#pick-folder", make_card(tmp_path, 21))
    expect(panel(page)).to_contain_text(re.compile("21 uploads failed.*21 files: .*quota"))
    button(page, "and 18 more").click()
    expect(panel(page).locator("li small")).to_have_count(21)


@pytest.mark.parametrize("is_link", [False, True])
def test_the_work_for_20000_files_is_bounded(gated, admin, home, is_link):
    if is_link:
        gated.goto(admin.share(home, upload=True).url)
    gated.evaluate(_CHOOSE_MANY, 20_000)
    advance(gated, 5)
    assert gated.evaluate("writes") < 150
    assert gated.evaluate("gate.held.length") <= 16
    assert gated.locator("*").count() < 1000
    gated.reload()
    expect(gated.locator("#uploads, #state")).to_contain_text(
        re.compile(r"(19,99\d|20,000) (files )?may be missing")
    )
    assert gated.locator("*").count() < 1000


@pytest.mark.parametrize(("uses", "left"), [(10, "no more files"), (12, "2 more files")])
def test_a_link_stores_each_file_once(gated, admin, home, card, uses, left):
    """Responses are lost, also for the link's last use, and the page is reloaded."""
    gated.goto(admin.share(home, upload=True, max_uses=uses).url)
    gated.set_input_files("#folder", card)
    advance(gated, 4, lose=4)
    gated.reload()
    expect(gated.locator("#state")).to_contain_text("10 may be missing")
    gated.set_input_files("#folder", card)
    allow(gated, lose=12)
    expect(gated.locator("#state")).to_have_text("10 files sent.")
    expect(gated.locator("#remaining")).to_contain_text(left)
    assert tree(admin, f"{home}/card") == contents(card)


def test_a_link_says_how_many_files_remain(page, daemon, admin, home):
    page.goto(admin.share(home, upload=True, max_uses=5).url)
    expect(page.locator("#remaining")).to_have_text("This link accepts 5 more files.")
    page.set_input_files("#files", [{"name": f"{n}", "mimeType": "", "buffer": b"x"} for n in range(7)])
    expect(page.locator("#state")).to_have_text("5 files sent. 2 failed.")
    expect(page.locator("#sent .failed")).to_contain_text(["accepts no more files"] * 2)
    expect(page.locator("#remaining")).to_have_text("This link accepts no more files.")
    admin.share(home, upload=True, max_uses=5)
    page.goto(f"{daemon.origin}/#links")
    expect(page.locator("main")).to_contain_text("0 files received, 5 more allowed")


def interrupt_link(page, url, card):
    """Send four files of the card through a link, and reload the page."""
    page.goto(url)
    page.set_input_files("#folder", card)
    advance(page, 4)
    wait_for(page, lambda: page.evaluate(_SAVED) == 4)
    page.reload()


def test_a_used_link_names_the_missing_files(gated, admin, home, card):
    gated.goto(admin.share(home, upload=True, max_uses=4).url)
    gated.set_input_files("#folder", card)
    advance(gated, 4, lose=4)
    wait_for(gated, lambda: gated.request.head(gated.url).status == 410)
    gated.reload()
    expect(gated.locator("main")).to_contain_text(re.compile("has been used.*10 may be missing", re.DOTALL))
    assert_accessible(gated)
    allow(gated)
    gated.set_input_files("#folder", card)
    expect(gated.locator("#state")).to_have_text("4 files sent. 6 failed.")
    missing = gated.locator("#sent .failed span:first-child").all_inner_texts()
    assert sorted([*missing, *tree(admin, home)]) == [f"card/{name}" for name in sorted(contents(card))]


def test_a_revoked_link_names_the_missing_files(gated, alice, admin, home, card):
    interrupt_link(gated, admin.share(home, upload=True).url, card)
    (link,) = alice.request("GET", f"/v1/links?path={home}").json()["links"]
    alice.request("DELETE", f"/v1/links/{link['id']}")
    gated.reload()
    expect(gated.locator("#state")).to_contain_text(re.compile("4 files sent. 6 may be missing.*a new link"))
    expect(gated.locator("#sent .failed")).to_have_count(6)
    expect(gated.get_by_text("Choose")).to_be_hidden()


def test_a_link_sends_deleted_files_again_but_not_moved_ones(gated, alice, admin, home, card):
    interrupt_link(gated, admin.share(home, upload=True).url, card)
    deleted, moved, *_ = tree(admin, home)
    admin.remove(f"{home}/{deleted}")
    alice.patch(f"{home}/{moved}", destination=f"{home}/best.jpg")
    allow(gated)
    gated.set_input_files("#folder", card)
    expect(gated.locator("#state")).to_have_text("10 files sent.")
    assert sorted(tree(admin, home).values()) == sorted(contents(card).values())
    assert gated.evaluate("gate.bytes") == 7000


def test_a_link_begins_again_if_its_chunks_have_expired(gated, carol, admin, home, card):
    set_constant(gated, "uploads/link-target.js", "CHUNK_BYTES", 400)
    gated.goto(admin.share(home, upload=True).url)
    gated.set_input_files("#files", card / "DCIM/001.jpg")
    with gated.expect_response(re.compile("001.jpg")) as begun:
        advance(gated, 2)
    url = f"/v1/uploads/{begun.value.json()['upload']}"
    gated.reload()
    assert carol.request("DELETE", url, headers={"Tus-Resumable": "1.0.0"}).status == 204
    allow(gated)
    gated.set_input_files("#files", card / "DCIM/001.jpg")
    expect(gated.locator("#state")).to_have_text("1 file sent.")
    assert tree(admin, home) == {"001.jpg": (card / "DCIM/001.jpg").read_bytes()}


def test_a_link_gives_its_uses_to_files_before_empty_folders(gated, admin, home, card):
    (card / "A").mkdir()
    gated.goto(admin.share(home, upload=True, max_uses=10).url)
    allow(gated)
    drop(gated, card)
    expect(gated.locator("#state")).to_have_text("10 files sent. 1 failed.")
    assert tree(admin, f"{home}/card") == contents(card)


@pytest.mark.parametrize("agrees", [False, True])
def test_resume_on_a_link_asks_before_it_sends_other_versions(blank, admin, home, card, agrees):
    questions = []

    def answer(question):
        if question.type == "confirm":
            questions.append(question.message)
        (question.accept if agrees or question.type != "confirm" else question.dismiss)()

    upload_faults.install(blank, on_dialog=answer)
    blank.goto(admin.share(home, upload=True).url)
    drop(blank, card)
    wait_until_held(blank)
    blank.reload()
    (card / "DCIM/001.jpg").write_bytes(b"edited")
    allow(blank)
    button(blank, "Resume").click()
    wait_for(blank, lambda: questions)
    assert questions[0].startswith("card/DCIM/001.jpg has changed since the upload began.")
    expect(blank.locator("#state")).to_contain_text("10 files sent." if agrees else "10 may be missing")
    assert tree(admin, home) == {f"card/{name}": data for name, data in contents(card).items() if agrees}


def test_a_folder_is_not_created_again_if_no_file_was_recorded(gated, alice, admin, home, card):
    gated.set_input_files("#pick-folder", card)
    advance(gated, 3, lose=3)
    gated.reload()
    alice.patch(f"{home}/card", destination=f"{home}/trip")
    allow(gated)
    choose_again(gated, card)
    button(gated, "Continue there").click()
    finish(gated)
    assert (alice.names(home), tree(admin, f"{home}/trip")) == (["trip"], contents(card))


@pytest.fixture
def other_card(tmp_path):
    """A card with the same names and sizes."""
    other = make_card(tmp_path / "other", 10)
    for path in other.rglob("*.jpg"):
        path.write_bytes(path.read_bytes()[::-1])
        os.utime(path, (0, 1_000_000_000))
    return other


def wait_until_held(page):
    wait_for(page, lambda: page.evaluate("gate.held.length"))


def test_a_second_card_does_not_replace_a_running_one(gated, admin, home, card, other_card):
    for each in (card, other_card):
        gated.set_input_files("#pick-folder", each)
    expect(panel(gated)).to_contain_text("0 of 20")
    allow(gated)
    button(gated, "Keep both").click()
    finish(gated)
    assert set(tree(admin, home).values()) == {*contents(card).values(), *contents(other_card).values()}


def test_the_wrong_card_does_not_continue_an_upload(gated, admin, home, card, other_card):
    gated.set_input_files("#pick-folder", card)
    wait_until_held(gated)
    gated.reload()
    choose_again(gated, other_card)
    expect(dialog(gated)).to_contain_text(".jpg and 9 other files have changed since the upload began")
    expect(button(dialog(gated), "Upload the changed files")).to_be_visible()
    expect(panel(gated)).to_contain_text("Waiting for your answer")
    button(dialog(gated), "Cancel").click()
    choose_again(gated, card)
    finish(gated)
    assert tree(admin, f"{home}/card") == contents(card)


def test_a_link_keeps_asking_for_the_first_card(gated, admin, home, card, other_card):
    gated.goto(admin.share(home, upload=True, max_uses=30).url)
    gated.set_input_files("#folder", card)
    wait_until_held(gated)
    gated.reload()
    allow(gated)
    gated.set_input_files("#folder", other_card)
    expect(gated.locator("#state")).to_contain_text("10 files sent. 10 may be missing")


def test_equal_names_in_one_choice_all_arrive(gated, admin, home, card, other_card):
    drop(gated, card / "DCIM", other_card / "DCIM", card / "DCIM/001.jpg", other_card / "DCIM/001.jpg")
    finish(gated)
    found = tree(admin, home)
    assert len(found) == 22
    assert found["001 (1).jpg"] == found["DCIM (1)/001.jpg"] != found["001.jpg"]


def test_a_second_tab_does_not_repeat_a_link_upload(gated, admin, home, card):
    gated.goto(admin.share(home, upload=True, max_uses=30).url)
    gated.set_input_files("#folder", card)
    wait_until_held(gated)
    second = gated.context.new_page()
    second.goto(gated.url)
    second.set_input_files("#folder", card)
    expect(second.locator("#state")).to_contain_text("Another tab is working on this upload")


def test_a_link_sends_a_finished_file_again(page, admin, home, card):
    page.goto(admin.share(home, upload=True, max_uses=5).url)
    for left in (4, 3):
        page.set_input_files("#files", card / "DCIM/001.jpg")
        expect(page.locator("#remaining")).to_contain_text(f"{left} more")
        expect(page.locator("#state")).to_have_text("1 file sent.")


def test_retry_does_not_replace_a_newer_file(gated, alice, home, card):
    alice.request("PUT", f"/v1/files{home}/001.jpg", b"old")
    allow(gated)
    gated.set_input_files("#pick-files", card / "DCIM/001.jpg")
    button(gated, "Replace").wait_for()
    allow(gated, 0)
    button(gated, "Replace").click()
    gated.set_input_files("#pick-files", card / "DCIM/002.jpg")
    wait_for(gated, lambda: gated.evaluate("gate.held.length") == 2)
    advance(gated, 1)
    alice.request("PUT", f"/v1/files{home}/001.jpg", b"newer")
    allow(gated)
    button(gated, "Retry").click()
    expect(panel(gated)).to_contain_text("001.jpg already exists")


def test_a_file_that_is_chosen_again_is_compared_with_the_server(gated, alice, admin, home, card):
    gated.set_input_files("#pick-folder", card)
    advance(gated, 3)
    expect(panel(gated)).to_contain_text("3 of 10")
    name = min(tree(admin, home))
    alice.request("PUT", f"/v1/files{home}/{name}", bytes(1000))
    gated.set_input_files("#pick-folder", card)
    allow(gated)
    expect(panel(gated)).to_contain_text(f"{name} already exists")


def test_equal_names_in_the_dialog_all_arrive(page, admin, home, card, other_card):
    page.set_input_files("#pick-files", [card / "DCIM/001.jpg", other_card / "DCIM/001.jpg"])
    expect(panel(page)).to_contain_text("Uploads finished")
    assert sorted(tree(admin, home)) == ["001 (1).jpg", "001.jpg"]
