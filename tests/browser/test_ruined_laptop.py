"""
A laptop ruins a nearly full home and share for three days, on a server with the default history.

Its owner gets everything back in the web UI, and another member's work stays.
"""

import os
import signal
import sys
from contextlib import ExitStack, closing
from urllib.parse import quote

import pytest
from playwright.sync_api import expect

from callfs.client import Client
from tests.acceptance.conftest import ROOMY_LIMITS
from tests.browser.test_signing_in import PASSWORD, enter_password
from tests.model.workday.clock import SkippedTime
from tests.support.browser import button, dialog, visit, window
from tests.support.caller import Caller
from tests.support.daemon import WITH_HISTORY, merged
from tests.support.mounts import SmallDisk
from tests.support.waiting import eventually

MIB, HOUR = 1 << 20, 3600
PHOTO_BYTES, PHOTOS = MIB, 12
AREAS = ("/home/dana", "/family")
LOCK = b'<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>'


class Household:
    """
    Dana with her laptop, and Erin.

    :ivar expected: the content that each path must have in the end.
    """

    def __init__(self, node, stack, quota_bytes):
        self.node, self.time, self.expected, self.statuses = node, SkippedTime(node.folder), {}, []
        self.admin = admin = stack.enter_context(Client(node.origin, node.keys["carol"]))
        self.dana, self.erin = (
            stack.enter_context(Client(node.origin, admin.add_user(name, quota={"bytes": quota_bytes}).key))
            for name in ("dana", "erin")
        )
        admin.set_password("dana", PASSWORD)
        admin.create_share("/family", {"user:dana": "write", "user:erin": "write"})
        self.key = self.dana.create_key(label="Dana's laptop").key
        self.laptop = stack.enter_context(closing(Caller(node, "dana", self.key)))

    def keep(self, client, path, content):
        client.write(path, content)
        self.expected[path] = content

    def dav(self, method, path, body=None, **headers):
        """Send a request from the laptop, and return whether there was space for it."""
        answer = self.laptop.request(method, "/dav" + quote(path), body, headers)
        assert answer.status < 300 or answer.status == 507, (method, path, answer.body)
        self.statuses.append(answer.status)
        return answer.status < 300

    def rename(self, path, new):
        return self.dav("MOVE", path, Destination="/dav" + quote(new))

    def files(self):
        return [each.path for top in AREAS for each in self.dana.list(top, recursive=True) if not each.is_directory]

    def wait(self, seconds):
        """Skip time, and run the purge job."""
        self.time.add(seconds)
        (done := self.node.folder / "purged").unlink(missing_ok=True)
        self.node.signal(signal.SIGUSR1)
        eventually(done.exists, within_seconds=60, what="the purge job")

    def ruin_photos(self, count=None):
        """Encrypt photos in three ways. The home and the share take turns, so that both get the space."""
        photos = sorted((path for path in self.files() if ".jpg" in path), key=os.path.basename)
        for number, path in enumerate(photos[:count]):
            junk = os.urandom(PHOTO_BYTES)
            if number % 3 == 0:
                self.dav("PUT", path, junk)
                self.rename(path, path + ".locked")
            elif number % 3 == 1 and self.dav("PUT", path + ".enc", junk):
                self.dav("DELETE", path)
            elif number % 3 == 2 and self.dav("PUT", path + ".tmp", junk):
                self.rename(path + ".tmp", path)


@pytest.fixture(params=["disk", "quota"])
def household(request, start_daemon, tmp_path, needs_root):
    """The photos will fill most of the disk, which also holds the database, or four fifths of Dana's quota."""
    disk_bytes, quota_bytes = {"disk": (64 * MIB, 50 << 30), "quota": (512 * MIB, 30 * MIB)}[request.param]
    (tmp_path / "disk").mkdir()
    with ExitStack() as stack:
        disk = stack.enter_context(closing(SmallDisk(tmp_path / "disk", disk_bytes)))
        settings = {
            "server": {"workers": 1, "min_free_bytes": "20MiB", "purge_below_bytes": "26MiB"},
            "backend": {"localfs_root_path": str(disk.folder / "data"), "inline_max_size": "auto"},
            "metadata_store": {"sqlite_path": str(disk.folder / "callfs.sqlite3")},
            "limits": ROOMY_LIMITS,
        }
        settings = merged(WITH_HISTORY, settings)
        launcher = (sys.executable, "-m", "tests.model.workday.server")
        yield Household(start_daemon(settings, wrapper=disk.wrapper, launcher=launcher), stack, quota_bytes)


def test_the_owner_gets_every_original_back(household, browser):
    home, erin = household, household.erin
    for area in AREAS:
        home.dav("MKCOL", f"{area}/photos")
        for number in range(PHOTOS):
            path, photo = f"{area}/photos/{number:02}.jpg", os.urandom(PHOTO_BYTES)
            assert home.dav("PUT", path, photo)
            home.expected[path] = photo
    for name in ("shopping", "plans", "diary"):
        home.keep(erin, f"/family/{name}.txt", b"first")
    home.wait(24 * HOUR)

    home.keep(erin, "/family/plans.txt", b"Erin's edit, which the laptop overwrites")
    for name in ("plans", "shopping", "READ ME"):
        assert home.dav("PUT", f"/family/{name}.txt", b"pay us")
    home.keep(erin, "/family/shopping.txt", b"Erin has typed it again")
    for day, count in enumerate((3, 5, None)):  # on the last day, the laptop uses up all space
        home.keep(erin, "/family/diary.txt", b"day %d" % day)
        home.keep(erin, f"/family/letter {day}.txt", b"Dear Dana")
        home.ruin_photos(count)
        home.wait(24 * HOUR)
    for area in AREAS:
        assert home.rename(f"{area}/photos", f"{area}/encrypted")
    home.ruin_photos()
    assert home.dav("LOCK", "/family/encrypted", LOCK, Timeout="Infinite")
    assert 507 in home.statuses
    ruined = {home.dana.read(path) for path in home.files()}
    assert len(set(home.expected.values()) - ruined) >= PHOTOS / 2

    with window(browser, timezone_id="UTC") as page:
        visit(page, f"{home.node.origin}/#devices")
        enter_password(page, "dana")
        button(page.get_by_role("row", name="Dana's laptop"), "Revoke").click()
        page.get_by_label("Then undo its changes").check()
        button(dialog(page), "Revoke").click()
        first_upload = page.get_by_role("list", name="Periods").locator("> li").first
        expect(first_upload).to_contain_text("created")
        button(first_upload, "Zoom in").click()
        expect(button(page, "Zoom out")).to_be_visible()
        expect(first_upload).to_contain_text("created")
        expect(button(page, "Undo from here")).to_have_count(0)
        button(page, "Zoom out").click()
        button(page, "Undo from here").first.click()
        page.get_by_label("Also move its new files").check()
        button(page, "Preview").click()
        expect(dialog(page)).to_contain_text("This undoes")
        expect(page.get_by_role("table", name="Other changes that stay")).to_contain_text("/family/shopping.txt")
        assert {home.dana.read(path) for path in home.files()} == ruined
        button(dialog(page), "Undo changes").click()
        expect(dialog(page)).to_contain_text("Undid")

    assert sorted(home.files()) == sorted(home.expected)
    assert [path for path, content in home.expected.items() if home.dana.read(path) != content] == []
    assert erin.read("/family/photos/00.jpg") == home.expected["/family/photos/00.jpg"]
