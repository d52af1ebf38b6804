"""Undoing changes from a folder, and the devices in the history."""

from datetime import datetime, timedelta

import pytest
from playwright.sync_api import expect

from callfs.client import Client
from tests.browser.test_members import office, page, team  # noqa: F401
from tests.support.accessibility import assert_accessible
from tests.support.browser import button, dialog, entry
from tests.support.waiting import eventually

# ruff: noqa: F811

LABEL = "<b>tablet"


@pytest.fixture
def tablet(office, team):
    """A device of Dana that has overwritten, deleted and added a file."""
    key = office.dana.create_key(label=LABEL)
    with Client(office.daemon.origin, key.key) as client:
        for name in ("a", "b"):
            office.erin.write(f"{team}/{name}", b"original")
        client.write(f"{team}/a", b"ruined")
        client.remove(f"{team}/b")
        client.write(f"{team}/new", b"")
    yield
    office.dana.revoke_key(key.id)


def preview(page, who, hours=-2):
    page.get_by_label("Changes by").select_option(label=who)
    page.get_by_label("Since").fill(f"{datetime.now().astimezone() + timedelta(hours=hours):%Y-%m-%dT%H:%M}")
    button(page, "Preview").click()


def test_undoing_a_device_in_a_folder(tablet, page, office, team):
    button(page, "Undo changes").click()
    preview(page, "Everybody", hours=2)
    expect(dialog(page).get_by_role("alert")).to_contain_text("in the future")
    preview(page, "dana, from any device")
    expect(dialog(page)).to_contain_text("To restore: 2")
    button(page, "Back").click()
    preview(page, f"dana, from {LABEL}")
    expect(dialog(page)).to_contain_text("This key still works.")
    expect(dialog(page)).to_contain_text("1 newer file stays in place.")
    assert_accessible(page)
    assert office.erin.read(f"{team}/a") == b"ruined"
    button(dialog(page), "Undo changes").click()
    expect(dialog(page)).to_contain_text("Undid 2 changes.")
    button(page, "Done").click()
    entry(page, "b").wait_for()
    assert [office.erin.read(f"{team}/{name}") for name in ("a", "b", "new")] == [b"original", b"original", b""]


def test_a_time_that_may_be_too_early_and_a_user_with_only_a_link(tablet, page, office, team):
    def add_link(route):
        devices = route.fetch().json()["devices"]
        link = {name: devices[0][name] for name in ("changes", "first_at", "last_at")}
        route.fulfill(
            json={"devices": [*devices, *(link | {"user": "zoe", "kind": kind} for kind in ("link", "job"))]}
        )

    office.dana.write(f"{team}/new", b"ruined")
    page.route("**/v1/rollback/**", add_link, times=1)
    button(page, "Undo changes").click()
    expect(page.get_by_label("Changes by")).to_contain_text("erin, from any device")
    expect(page.get_by_label("Changes by")).not_to_contain_text("zoe")
    preview(page, "dana, from any device")
    expect(dialog(page)).to_contain_text("created 1 file and later overwrote or deleted the content. To restore it")


def test_a_loss_and_an_interruption_are_not_a_success(tablet, page, office, team):
    office.admin.purge(f"{team}/a")
    button(page, "Undo changes").click()
    preview(page, f"dana, from {LABEL}")
    expect(dialog(page)).to_contain_text("Not everything can be undone.")
    expect(page.get_by_role("table", name="Cannot be undone")).to_contain_text(f"{team}/a")
    page.route("**/v1/rollback/**", lambda route: route.abort())
    button(dialog(page), "Undo changes").click()
    expect(dialog(page)).to_contain_text("Not everything was undone.")
    expect(dialog(page)).to_contain_text("It stopped before the end")


def test_the_trash_names_the_device_and_the_keys_show_their_last_use(tablet, page, office, team):
    page.goto(f"{office.daemon.origin}/#trash{team}")
    expect(page.get_by_role("list", name="Deleted items")).to_contain_text(f"by dana, from {LABEL}")
    office.dana.create_key(label="spare")
    eventually(lambda: any(key.last_used_at for key in office.dana.keys() if key.label == LABEL))  # noqa: SIM118
    page.goto(f"{office.daemon.origin}/#devices")
    expect(page.get_by_role("row", name="spare").locator("[data-label='Last used']")).to_have_text("Never")
    expect(page.get_by_role("row", name=LABEL).locator("[data-label='Last used']")).to_contain_text(":")
