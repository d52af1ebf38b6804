"""The pages that the recipient of a link sees. ``test_link_gallery.py`` covers previews."""

import json
from pathlib import Path
from zipfile import ZipFile

from tests.support.browser import set_constant


def test_file_link_with_a_password(blank, daemon, alice, home):
    order = {"path": alice.stored(f"{home}/<i>.txt", b"text"), "expiry_seconds": 600, "password": "ü"}
    answer = alice.request("POST", "/v1/links/generate", json.dumps(order).encode())
    target = f"{daemon.origin}/download/{answer.json()['token']}"
    blank.goto(target)
    for password in ("wrong", "ü"):
        blank.fill("#password", password)
        blank.keyboard.press("Enter")
        blank.wait_for_selector("text=Incorrect password." if password == "wrong" else "text=4 bytes")
    assert blank.inner_text("h1") == "<i>.txt"
    with blank.expect_download() as download:
        blank.click("text=Download")
    assert Path(download.value.path()).read_bytes() == b"text"
    blank.goto(target)
    blank.wait_for_selector("text=This link has been used")


def test_upload_link_replaces_nothing(blank, daemon, alice, home):
    alice.stored(f"{home}/a.txt", b"mine")
    order = json.dumps({"path": home, "expiry_seconds": 600, "kind": "upload"}).encode()
    token = alice.request("POST", "/v1/links/generate", order).json()["token"]
    blank.goto(f"{daemon.origin}/download/{token}")
    blank.set_input_files("#files", [{"name": "a.txt", "mimeType": "text/plain", "buffer": b"theirs"}])
    blank.wait_for_selector("text=1 file sent.")
    assert (alice.content(f"{home}/a.txt"), alice.content(f"{home}/a (2).txt")) == (b"mine", b"theirs")


def test_a_large_upload_is_sent_in_chunks_and_survives_a_timeout(blank, admin):
    admin.write("/inbox/film", b"mine")
    set_constant(blank, "uploads/link-target.js", "CHUNK_BYTES", 4)
    chunks = []

    def limit(route):
        if (offset := route.request.headers.get("upload-offset")) is None:
            return route.continue_()
        chunks.append(offset)
        if len(chunks) == 2:
            return route.fulfill(status=504, headers={"Retry-After": "0.01"})
        return route.continue_()

    blank.route("**/film?*", limit)
    blank.goto(admin.share("/inbox", upload=True).url)
    blank.set_input_files("#files", [{"name": "film", "mimeType": "video/mp4", "buffer": b"0123456789"}])
    blank.wait_for_selector("text=1 file sent.")
    assert chunks == ["0", "4", "4", "8"]
    assert (admin.read("/inbox/film (2)"), admin.stat("/inbox/film (2)").content_type) == (
        b"0123456789",
        "video/mp4",
    )


def test_the_empty_folders_of_a_dropped_tree_arrive(blank, admin, tmp_path):
    for name in ("empty", "full", "hollow/inner"):
        (tmp_path / "tree" / name).mkdir(parents=True)
    (tmp_path / "tree/full/f").write_text("x")
    admin.mkdir("/inbox")
    blank.goto(admin.share("/inbox", upload=True).url)

    def drop(path):
        data = {"items": [], "files": [str(path)], "dragOperationsMask": 1}
        session = blank.context.new_cdp_session(blank)
        for kind in ("dragEnter", "dragOver", "drop"):
            session.send("Input.dispatchDragEvent", {"type": kind, "x": 50, "y": 50, "data": data})

    drop(tmp_path / "tree/empty")
    blank.wait_for_selector("text=0 files and 1 empty folder sent.")
    drop(tmp_path / "tree")
    blank.wait_for_selector("text=1 file and 2 empty folders sent.")
    assert all(admin.stat(f"/inbox/{name}").is_directory for name in ("empty", "tree/empty", "tree/hollow/inner"))
    assert admin.read("/inbox/tree/full/f") == b"x"


def test_directory_link(blank, admin):
    admin.write("/trip/day #1/<i>.txt", b"text")
    blank.goto(admin.share("/trip", seconds=30 * 86_400, max_uses=0, password="secret").url + "/day%20%231/")
    blank.fill("#password", "secret")
    blank.keyboard.press("Enter")
    with blank.expect_download() as download:
        blank.get_by_role("link", name="<i>.txt").click()
    assert Path(download.value.path()).read_bytes() == b"text"
    assert blank.evaluate("getComputedStyle(document.body).display") == "grid", "the style sheet is missing"
    blank.get_by_role("link", name="trip").click()
    blank.get_by_role("link", name="day #1").wait_for()
    with blank.expect_download() as download:
        blank.click("text=Download all as ZIP")
    assert "trip/day #1/<i>.txt" in ZipFile(download.value.path()).namelist()
