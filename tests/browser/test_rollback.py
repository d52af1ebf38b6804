"""Undoing changes from a folder, and the devices in the history."""

import re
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


def periods(page):
    return page.get_by_role("list", name="Periods").locator("> li")


@pytest.mark.parametrize("who", ["dana, from laptop", "Everybody"])
def test_the_timeline_finds_the_start_of_gradual_damage(page, office, team, who):
    key = office.dana.create_key(label="laptop")
    photos = {f"{team}/<i>{number}.jpg": b"photo %d" % number for number in range(8)}
    with Client(office.daemon.origin, key.key) as laptop:
        for path, photo in photos.items():
            laptop.write(path, photo)
        *overwritten, deleted, moved = photos
        for path in overwritten:
            laptop.write(path, b"ruined")
        laptop.remove(deleted)
        laptop.move(moved, f"{moved}.locked")
    button(page, "Undo changes").click()
    page.get_by_label("Changes by").select_option(label=who)
    expect(periods(page).last).to_contain_text(f"1 moved: {moved}")
    expect(page.get_by_label("Since")).to_be_empty()
    button(periods(page), "Undo from here").first.press("Enter")
    expect(page.get_by_label("Since")).not_to_be_empty()
    assert_accessible(page)
    button(page, "Preview").click()
    button(dialog(page), "Undo changes").click()
    expect(dialog(page)).to_contain_text("Undid 8 changes.")
    office.dana.revoke_key(key.id)
    assert {
        each.path: office.erin.read(each.path) for each in office.erin.list(team) if "<i>" in each.path
    } == photos


def test_the_timeline_adds_up_pages_and_keeps_the_exact_time(tablet, page):
    def group(kind, first, last):
        first, last = ({"at": f"2025-10-26T01:30:{each}Z", "path": f"/{each}"} for each in (first, last))
        return {"period": 0, "kind": kind, "changes": 100_000, "first": first, "last": last}

    def respond(route):
        if "cursor" in route.request.url:
            route.fulfill(json={"groups": [group("deleted", "02.000000", "03.000000")]})
        else:
            groups = [group("created", "00.000000", "04.000000"), group("deleted", "05.000000", "06.000000")]
            route.fulfill(json={"groups": groups, "next_cursor": "next"})

    # In Berlin, 02:30 occurs twice on this day.
    page.context.new_cdp_session(page).send("Emulation.setTimezoneOverride", {"timezoneId": "Europe/Berlin"})
    page.route("**/v1/timeline/**", respond)
    button(page, "Undo changes").click()
    expect(periods(page)).to_contain_text("200,000 deleted: /02.000000 … /06.000000")
    button(page, "Undo from here").click()
    expect(periods(page).get_by_role("alert")).to_contain_text("If they are good uploads")
    expect(page.get_by_label("Since")).to_have_value("2025-10-26T02:30:01")
    with page.expect_request(re.compile(r"rollback.*to=2025-10-26T01%3A30%3A01\.999999Z")):
        button(page, "Preview").click()
    button(page, "Back").click()

    # The time can be entered even if the timeline fails.
    page.route("**/v1/timeline/**", lambda route: route.fulfill(status=500, json={"message": "failed"}))
    with page.expect_request(re.compile(r"after=.*A29%3A59\.999999Z&until=.*A06\.000000Z")):
        button(page, "Zoom in").press("Enter")
    expect(page.get_by_role("heading", name="Changes over time")).to_be_focused()
    expect(dialog(page)).to_contain_text("you can enter a time")
    button(page, "Zoom out").click()
    expect(button(page, "Undo from here")).to_have_attribute("aria-pressed", "true")
    preview(page, f"dana, from {LABEL}")
    expect(dialog(page)).to_contain_text("To restore: 2")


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
