"""The example application as ``make example`` starts it. Its page and its node have different origins."""

import json
import os
import re
import signal
import socket
import sqlite3
import subprocess
import sys
from contextlib import closing, suppress
from itertools import product
from pathlib import Path

import jwt
import pytest
from playwright.sync_api import expect

from callfs.client import Client, QuotaExceeded
from tests.browser.samples import picture
from tests.browser.test_other_origin import ACTIVE, RED, assert_plays, red_pdf, shows
from tests.support import http, tus
from tests.support.browser import wait_for
from tests.support.forking import REPOSITORY
from tests.support.manual import block
from tests.support.ports import free_port
from tests.support.procfs import process_tree
from tests.support.route_table import declared_routes
from tests.support.waiting import eventually

SHOWS_PDF = True
CHUNK = 8 * 1024 * 1024
LOADED = "[...document.querySelectorAll('#gallery img')].filter(each => each.complete).length"
RECORD_DELAYS = """
window.skipped = 0;
const wait = setTimeout;
window.setTimeout = (job, delay, ...rest) =>
  wait(job, delay > 11000 && delay < 22000 && ++skipped ? 0 : delay, ...rest);
"""


class Example:
    def __init__(self, data):
        self.data, self.port, self.node_port = data, free_port(), free_port()
        self.url, self.node_url = f"http://127.0.0.1:{self.port}", f"http://127.0.0.1:{self.node_port}"

    def start(self):
        command = block("application", "make example").split()
        command += [f"VENV={sys.prefix}", f"--assume-old={sys.prefix}/.example-installed"]
        command += [f"OPTIONS=--data {self.data} --port {self.port} --node-port {self.node_port}"]
        self.process = subprocess.Popen(command, cwd=REPOSITORY)
        eventually(self._is_ready, within_seconds=100, what="the example")
        self.key = (self.data / "signing-key").read_text()

    def _is_ready(self):
        assert self.process.poll() is None, "the example has ended; 'make test-system' installs what it needs"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def database(self):
        return closing(sqlite3.connect(self.data / "application.sqlite3", autocommit=True))

    def operator_key(self):
        node = next(pid for pid in process_tree(self.process.pid) if b"\0serve\0" in command_line(pid))
        return Path(f"/proc/{node}/environ").read_text().partition("CALLFS_ROOT_PASSWORD=")[2].partition("\0")[0]

    def close(self):
        """Stop the example, which must leave no process behind."""
        if self.process.poll() is None:
            processes = process_tree(self.process.pid)
            self.process.terminate()
            self.process.wait(30)
            eventually(lambda: not any(map(command_line, processes)), what="the end of all processes")


def command_line(pid):
    with suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    return b""


@pytest.fixture(scope="module")
def example(tmp_path_factory, needs_tools):
    with closing(Example(tmp_path_factory.mktemp("example"))) as running:
        running.start()
        yield running


@pytest.fixture
def files(example):
    with Client(example.node_url, example.key) as client:
        yield client
        with Client(example.node_url, (example.data / "manage-key").read_text()) as manager:
            for each in list(manager.list("/home/app")):
                manager.erase(each.path)


@pytest.fixture
def page(blank, example, files):
    return sign_up(blank, example, "alice")


def sign_up(page, example, name, host="127.0.0.1"):
    """Return the page, with the ID of its customer in ``customer`` and their path in ``directory``."""
    url = f"http://{host}:{example.port}"
    page.goto(url)
    page.get_by_label("Name", exact=True).fill(name)
    with page.expect_event("load"):
        page.get_by_role("button", name="Sign up").click()
    expect(page.locator("h1")).to_have_text(f"Gallery of {name}")
    page.customer = page.evaluate("fetch('/api/session').then((response) => response.json())")
    page.directory = f"/home/app/{page.customer}"
    return page


def call(page, method, route, **query):
    """Send a request to the back end, as the page would."""
    return page.request.fetch(f"{page.url}api/{route}", method=method, params={"customer": page.customer, **query})


def choose(page, label, name, content_type, content):
    page.get_by_label(label).set_input_files({"name": name, "mimeType": content_type, "buffer": content})


def erase(page):
    """Press the button, and return the question."""
    questions = []
    page.once("dialog", lambda dialog: (questions.append(dialog.message), dialog.accept()))
    page.get_by_role("button", name="Erase").click()
    return questions[0]


def add(page, file):
    page.locator("#uploader input[type=file]").first.set_input_files(file)


def upload(page, name, content_type, content):
    add(page, {"name": name, "mimeType": content_type, "buffer": content})


def gallery_url(page):
    return call(page, "GET", "gallery").json()["url"]


def test_200_pictures_load_once(page, example, files):
    for number in range(200):
        files.write(f"{page.directory}/{number}.png", picture(40 + number, 40), content_type="image/png")

    def visit(cookie):
        """Open a new tab, and return the node's responses by URL."""
        page.context.add_cookies([{"name": "changing", "value": cookie, "url": example.url}])
        with page.context.new_page() as tab:
            responses, session = [], page.context.new_cdp_session(tab)
            session.on("Network.responseReceived", lambda event: responses.append(event["response"]))
            session.send("Network.enable")
            tab.goto(example.url)
            tab.wait_for_function(f"{LOADED} === 200", timeout=80_000)
            sizes = "all => all.map(each => [each.naturalWidth, each.naturalHeight])"
            assert tab.locator("#gallery img").evaluate_all(sizes) == [[40, 40]] * 200
        found = {each["url"]: each for each in responses if each["url"].startswith(example.node_url)}
        assert [(each["status"], each["mimeType"]) for each in found.values()] == [(200, "image/webp")] * 200
        return found

    first, second = visit("1"), visit("2")
    assert not any(each["fromDiskCache"] for each in first.values())
    if first.keys() != second.keys():  # a new hour has begun, and with it a new token
        second = visit("3")
    assert all(each["fromDiskCache"] for each in second.values())

    def short_reads():
        with closing(http.Client(("127.0.0.1", example.node_port), example.operator_key())) as client:
            text = client.request("GET", "/metrics").body.decode()
        return float(text.partition("\ncallfs_http_short_reads_total ")[2].split()[0])

    page.context.new_cdp_session(page).send("Network.clearBrowserCache")
    before = short_reads()
    visit("4")
    assert short_reads() - before > 100


def test_upload_delete_and_upload_again(page, files):
    name = "<img src=x onerror=alert(1)> & #1? 100% é.png"
    for size in (50, 60):
        upload(page, name, "image/png", picture(size, size))
        expect(page.locator("#gallery img")).to_have_js_property("naturalWidth", size)
        expect(page.locator("figcaption span")).to_have_text(name)
        page.get_by_role("button", name="Delete").click()
        expect(page.locator("figure")).to_have_count(0)
    assert len(list(files.history(f"{page.directory}/{name}"))) == 2


@pytest.fixture
def film(tmp_path):
    path = tmp_path / "film.mp4"
    path.write_bytes(os.urandom(CHUNK + 1000))
    return path


def record_tus(page):
    """Return a list that receives the method, status and resulting offset of each tus request."""
    seen = []

    def record(response):
        if "/v1/uploads" in response.url:
            seen.append((response.request.method, response.status, int(response.headers.get("upload-offset", 0))))

    page.on("response", record)
    return seen


def upload_first_chunk(page, film):
    """Return the held request for the second chunk's token."""
    asked = []

    def hold_third(route):
        asked.append(route)
        if len(asked) != 3:
            route.continue_()

    page.route("**/api/upload-token?*", hold_third)
    add(page, film)
    wait_for(page, lambda: len(asked) == 3)
    return asked[2]


def test_an_upload_honors_retry_after(page, example, files):
    page.add_init_script(RECORD_DELAYS)
    page.reload()
    headers = {
        "Retry-After": "11",
        "Access-Control-Allow-Origin": example.url,
        "Access-Control-Expose-Headers": "*",
    }
    page.route(f"{example.node_url}/v1/uploads", lambda route: route.fulfill(status=503, headers=headers), times=1)
    upload(page, "a.png", "image/png", picture(50, 50))
    expect(page.locator("figcaption span")).to_have_text("a.png")
    assert page.evaluate("skipped") == 1


def test_resume_after_a_reload(page, files, film):
    upload_first_chunk(page, film)
    page.reload()
    seen = record_tus(page)
    add(page, film)
    expect(page.locator("figure")).to_have_count(1)
    assert seen == [("HEAD", 200, CHUNK), ("PATCH", 204, CHUNK + 1000)]
    assert files.read(f"{page.directory}/film.mp4") == film.read_bytes()


def test_resume_after_an_expired_token(page, example, files, film):
    held = upload_first_chunk(page, film)
    token = jwt.decode_complete(held.fetch().json(), example.key, ["HS256"])
    claims = token["payload"] | {"exp": token["payload"]["exp"] - 301}
    seen = record_tus(page)
    held.fulfill(body=json.dumps(jwt.encode(claims, example.key, headers=token["header"])))
    expect(page.locator("figure")).to_have_count(1)
    assert seen[-3:] == [("PATCH", 423, 0), ("HEAD", 200, CHUNK), ("PATCH", 204, CHUNK + 1000)]
    assert files.read(f"{page.directory}/film.mp4") == film.read_bytes()


def test_a_video_plays_and_seeks(page, video):
    with page.expect_response("**/a.webm?*") as loaded:
        upload(page, "a.webm", "video/webm", video)
    assert loaded.value.status == 206
    assert_plays(page)
    seek = """player => new Promise(resolve => {
      player.pause();
      player.onseeked = () => resolve(player.currentTime);
      player.currentTime = 0.5;
    })"""
    assert page.locator("video").evaluate(seek) == 0.5


def test_refusals_are_shown(page, files, film):
    files.write(f"{page.directory}/a.png", picture(), content_type="image/png")
    os.truncate(film, 500_000_001)
    add(page, film)
    expect(page.locator("#files .errors")).to_contain_text(re.compile(r"film\.mp4: .*quota"))
    for name, content_type, reason in (
        ("a.png", "image/png", "exists"),
        ("a.svg", "image/svg+xml", "type"),
        ("a\\b.png", "image/png", "must not contain"),
    ):
        page.reload()
        upload(page, name, content_type, b"other")
        expect(page.locator("#files .errors")).to_contain_text(reason)
    assert [(entry.name, entry.size) for entry in files.list(page.directory) if not entry.is_directory] == [
        ("a.png", len(picture()))
    ]


def test_stored_scripts_do_not_run(page, example, files):
    url = gallery_url(page)
    with page.context.browser.new_page() as tab:
        for number, (content_type, text) in enumerate(ACTIVE.items()):
            files.write(f"{page.directory}/{number}", text.encode(), content_type=content_type)
            assert tab.goto(f"{url}{number}").status == 200
            assert tab.evaluate("[document.documentElement.id, origin]") == ["inert", "null"]


def test_a_pdf_can_be_framed(page):
    upload(page, "a.pdf", "application/pdf", red_pdf())
    url = page.locator("figure a").get_attribute("href")
    page.set_content(f"<iframe src='{url}' width=380 height=330></iframe>")
    wait_for(page, lambda: shows(page.locator("iframe"), RED))


def test_a_customer_reaches_nothing_of_another(page, example, files):
    files.write("/home/app/bob/cv.txt", b"secret")
    assert call(page, "POST", "upload-token", name="../bob/new.png").status == 400
    assert call(page, "DELETE", "file", name="../bob/cv.txt").status == 400
    assert call(page, "DELETE", "file", name="cv.txt", customer="bob").status == 409
    tokens = gallery_url(page).split("/")[4], call(page, "POST", "upload-token", name="cv.txt").json()
    routes = [route for route in declared_routes() if "{path}" in route.pattern]
    paths = ("home/app/bob/", "home/app/bob/cv.txt", f"home/app/{page.customer}/..%2Fbob%2Fcv.txt")
    with closing(http.Client(("127.0.0.1", example.node_port), None)) as client:
        for token, route, path in product(tokens, routes, paths):
            target = re.sub(r"\{\w+\}", "x", route.pattern.replace("{path}", path))
            for method in set(route.methods) - {"OPTIONS"}:
                assert client.request(method, f"/t/{token}{target}").status in (400, 401, 403), (method, target)
    assert files.read("/home/app/bob/cv.txt") == b"secret"

    page.context.clear_cookies()
    for method, route in (("GET", "gallery"), ("POST", "upload-token"), ("DELETE", "file")):
        assert call(page, method, route, name="cv.txt").status == 401


def test_the_worker_resumes_after_a_restart(page, example, files):
    def upload_damaged(name):
        files.write(f"{page.directory}/{name}", name.encode(), content_type="image/png")

    def wait_for_tag(name):
        eventually(lambda: files.stat(f"{page.directory}/{name}").tags == {"preview": "none"}, within_seconds=30)

    upload_damaged("a.png")
    wait_for_tag("a.png")
    page.reload()
    expect(page.locator("figure a")).to_have_text("No preview")
    files.change(f"{page.directory}/a.png", tags={"preview": None})
    eventually(
        lambda: not files.changes(page.directory, (example.data / "cursor").read_text(), rescan=True).changes
    )

    processes = process_tree(example.process.pid)
    (worker,) = [pid for pid in processes if b"worker.py" in command_line(pid)]
    os.kill(worker, signal.SIGSTOP)
    upload_damaged("b.png")
    os.kill(worker, signal.SIGKILL)
    assert example.process.wait(30) != 0
    example.start()
    wait_for_tag("b.png")
    assert not files.stat(f"{page.directory}/a.png").tags, "the worker started over"


def contents(directory):
    """Return the content of the node's files, except for the metadata database."""
    found = [each for each in directory.rglob("*") if each.is_file() and not each.name.startswith("callfs.sqlite3")]
    return [each.read_bytes() for each in found]


def fill_every_limit(page, example, manager):
    """Use up a customer's unfinished uploads, files and bytes, and overflow their history."""
    with closing(http.Client(("127.0.0.1", example.node_port), None)) as client:

        def token(route, **query):
            return {"Authorization": "Bearer " + call(page, "POST", route, **query).json()}

        headers = token("avatar-token") | {"Content-Type": "image/png"}
        for _ in range(5):
            assert (
                client.request(
                    "PUT", f"/v1/files{page.directory}/profile/new-avatar", bytes(2_900_000), headers
                ).status
                < 300
            )
        for number in range(101):
            fields = {"path": f"{page.directory}/{number}.png", "filetype": "image/png"}
            status = tus.create(client, 1000, token("upload-token", name=f"{number}.png"), **fields).status
            assert status == 201 if number < 100 else status in (429, 507)
        for number in range(109):
            manager.write(f"{page.directory}/empty-{number}", b"")
        with pytest.raises(QuotaExceeded):
            manager.write(f"{page.directory}/one-more", b"")
    eventually(lambda: manager.usage(page.directory).history.files == 1, within_seconds=30, what="the purge")


def test_a_customer_from_signing_up_to_erasure(blank, example, files, tmp_path):
    page = sign_up(blank, example, "eve")
    avatar = f"{page.directory}/profile/avatar"
    for name, size in (("a", 70), ("b", 90)):
        (tmp_path / f"{name}.png").write_bytes(picture(size, size) + os.urandom(300_000))
    thumbnails = []
    for name, size in (("a", 70), ("b", 90), ("a", 70)):
        page.get_by_label("New avatar").set_input_files(tmp_path / f"{name}.png")
        expect(page.locator("#avatar img")).to_have_js_property("naturalWidth", size)
        assert files.read(avatar) == (tmp_path / f"{name}.png").read_bytes()
        url = page.locator("#avatar img").get_attribute("src")
        thumbnails.append(page.request.get(url).body())
        assert page.request.get(url.partition("?")[0]).status == 403
    assert page.evaluate("Object.keys(localStorage).length"), "Uppy's defaults remember finished uploads"

    name, report = "Отчёт, 100% 報告;.pdf", os.urandom(300_000)
    page.get_by_label("New attachment").set_input_files(
        {"name": name, "mimeType": "application/pdf", "buffer": report}
    )
    with page.expect_download() as started:
        page.get_by_role("link", name=name).click()
    assert (started.value.suggested_filename, started.value.path().read_bytes()) == (name, report)

    with Client(example.node_url, (example.data / "manage-key").read_text()) as manager:
        with example.database() as database:
            database.execute("INSERT INTO customers (id, name) VALUES ('m-1', 'mallory')")
        manager.mkdir("/home/app/m-1")  # once it is in use, a lower limit has a day of grace
        manager.set_policy("/home/app/m-1", quota={"bytes": 3_000_000, "files": 110})
        with page.context.browser.new_page() as other:
            fill_every_limit(sign_up(other, example, "mallory"), example, manager)
        assert manager.usage(page.directory).history.files == 2
    film = tmp_path / "film.mp4"
    film.write_bytes(os.urandom(CHUNK + 1000))
    upload_first_chunk(page, film)

    markers = [*thumbnails, report[-64:], film.read_bytes()[:64]]
    markers += [(tmp_path / f"{name}.png").read_bytes()[-64:] for name in "ab"]
    stored = contents(example.data / "node")
    assert [any(marker in each for each in stored) for marker in markers] == [True] * len(markers)
    erase(page)
    expect(page.locator("main")).to_have_text("Erased.")
    stored = contents(example.data / "node")
    assert not any(marker in each for each in stored for marker in markers)
    assert call(page, "POST", "avatar-token").status == 401
    assert files.usage("/home/app/m-1").files == 110


def test_an_old_tab_does_not_act_for_the_next_customer(page, example, files):
    files.write(f"{page.directory}/a.png", picture(), content_type="image/png")
    page.reload()
    expect(page.locator("figure")).to_have_count(1)
    with page.context.new_page() as tab:
        dans = f"{sign_up(tab, example, 'dan').directory}/a.png"
    files.write(dans, picture(), content_type="image/png")
    assert erase(page).startswith("Erase alice and")
    expect(page.locator("#account .errors")).to_contain_text("Another customer has signed in")
    page.get_by_role("button", name="Delete").click()
    expect(page.locator("#files .errors")).to_contain_text("Another customer has signed in")
    choose(page, "New attachment", "mine.txt", "text/plain", b"private")
    expect(page.locator("#documents .errors")).to_contain_text("Another customer has signed in")
    expect(page.locator("h1")).to_have_text("Gallery of alice")
    assert (files.exists(dans), files.exists(f"{page.directory}/a.png")) == (True, True)


def test_an_erased_customer_reaches_nothing_of_a_namesake(page, example, files):
    url, old = gallery_url(page), page.directory
    late_upload = call(page, "POST", "attachment", name="late").json()["url"]
    erase(page)
    expect(page.locator("main")).to_have_text("Erased.")
    with page.context.browser.new_page() as other:
        new = sign_up(other, example, "alice").directory
    files.write(f"{new}/cv.txt", b"secret")
    assert page.request.get(f"{url}cv.txt").status == 404
    assert page.request.put(late_upload, data=b"late").ok
    assert call(page, "GET", "gallery").status == 401

    example.close()
    with example.database() as database:
        database.execute("UPDATE customers SET closed_at = closed_at - 3601")
    example.start()
    eventually(lambda: not files.exists(old), what="the second erasure")
    assert files.read(f"{new}/cv.txt") == b"secret"


def test_attachments_that_never_arrive_do_not_fill_the_database(page, example):
    choose(page, "New attachment", "kept.txt", "text/plain", b"text")
    expect(page.locator("#attachments li")).to_have_count(1)
    for _ in range(110):
        call(page, "POST", "attachment", name="abandoned")
    with example.database() as database:
        query = "SELECT name, count(*) FROM attachments WHERE name IN ('kept.txt', 'abandoned') GROUP BY name"
        assert dict(database.execute(query)) == {"kept.txt": 1, "abandoned": 101}


def test_an_attachment_whose_response_is_lost_can_be_deleted(page, example, files):
    def lose_response(route):
        route.fetch()
        route.abort()

    page.route(f"{example.node_url}/**/attachments/*", lose_response)
    choose(page, "New attachment", "report.txt", "text/plain", b"text")
    expect(page.locator("#documents .errors")).to_contain_text("report.txt: the connection was lost")
    expect(page.get_by_text("the connection was lost")).to_be_in_viewport()
    page.get_by_role("listitem").filter(has_text="report.txt").get_by_role("button", name="Delete").click()
    expect(page.locator("#attachments li")).to_have_count(0)
    assert not list(files.list(f"{page.directory}/attachments"))


def test_an_undecodable_picture_does_not_replace_the_avatar(page, files, tmp_path):
    (good := tmp_path / "good.png").write_bytes(picture(70, 70))
    for _ in range(2):  # the second time, Uppy remembers the file
        with page.expect_response("**/api/avatar?*") as used:
            page.get_by_label("New avatar").set_input_files(good)
        assert used.value.ok
    choose(page, "New avatar", "bad.png", "image/png", b"no picture")
    expect(page.locator("#profile .errors")).to_contain_text("Your avatar is unchanged")
    assert [files.read(each.path) for each in files.list(f"{page.directory}/profile")] == [good.read_bytes()]


def test_localhost(blank, example, files):
    upload(sign_up(blank, example, "alice", "localhost"), "a.png", "image/png", picture(50, 50))
    expect(blank.locator("#gallery img")).to_have_js_property("naturalWidth", 50)


def test_the_fixture(needs_tools, tmp_path):
    command = [sys.executable, "-m", "pytest", "-q", f"--basetemp={tmp_path}", "etc/example"]
    subprocess.run(command, cwd=REPOSITORY, check=True)
