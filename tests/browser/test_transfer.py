"""Conflicts, undo and server-side copies when entries are moved or copied in the web UI."""

import pytest
from playwright.sync_api import expect

from tests.support import copies
from tests.support.accessibility import assert_accessible
from tests.support.browser import button, dialog, entry, select, wait_for


def transfer(page, verb, *names):
    """Move or copy entries from the folder ``from`` into its parent."""
    entry(page, "from").click()
    page.wait_for_url("**/from*")
    select(page, *names)
    button(page, verb).click()
    page.go_back()
    entry(page, "from").wait_for()
    button(page, f"{verb} here").click()


def answer(page, name, choice):
    button(page.get_by_role("dialog", name=f"{name} already exists"), choice).click()


def contents(admin, home):
    files = (each for each in admin.list(home, recursive=True) if not each.is_directory)
    return {each.path.removeprefix(home): admin.read(each.path) for each in files}


@pytest.fixture
def before(alice, admin, home):
    admin.set_policy(home, history={"keep": 600, "overwrites": True})
    for name in ("a.txt", "b.txt", "box/c", "d.txt"):
        alice.stored(f"{home}/{name}", b"old")
        alice.stored(f"{home}/from/{name}", b"new")
    return contents(admin, home)


def test_move_and_undo(page, admin, home, before):
    transfer(page, "Move", "b.txt", "box")
    for name in ("box", "b.txt"):
        answer(page, name, "Keep both")
    button(page, "Undo").click()
    page.wait_for_selector("text=Moved 2 items back.")
    assert contents(admin, home) == before


def test_move_with_conflicts(page, admin, home, before):
    transfer(page, "Move", "a.txt", "b.txt", "box", "d.txt")
    expect(dialog(page)).to_contain_text("box already exists")
    assert button(dialog(page), "Replace").count() == 0
    assert_accessible(page)
    for name, choice in (("box", "Keep both"), ("a.txt", "Replace"), ("b.txt", "Keep both"), ("d.txt", "Skip")):
        answer(page, name, choice)
    page.wait_for_selector("text=Moved 3 items. Skipped 1 item. New names: box (2), b (2).txt.")
    new = {path for path, content in contents(admin, home).items() if content == b"new"}
    assert new == {"/a.txt", "/b (2).txt", "/box (2)/c", "/from/d.txt"}
    assert button(page, "Undo").count() == 0, "moving the saved file back would take its versions along"
    assert len(list(admin.history(f"{home}/a.txt"))) == 1


@pytest.mark.parametrize(("verb", "past"), [("Move", "Moved"), ("Copy", "Copied")])
def test_the_notice_has_the_new_name(page, before, verb, past):
    transfer(page, verb, "a.txt")
    answer(page, "a.txt", "Keep both")
    expect(page.locator(".toast")).to_contain_text(f"{past} a.txt. New name: a (2).txt.")


def test_a_move_over_a_private_file_stays_private(page, alice, bob, home, before):
    alice.patch(f"{home}/a.txt", mode="0600")
    transfer(page, "Move", "a.txt")
    answer(page, "a.txt", "Replace")
    expect(dialog(page)).to_contain_text("takes access away")
    button(dialog(page), "Move").click()
    page.wait_for_selector("text=Moved a.txt.")
    assert (alice.content(f"{home}/a.txt"), bob.get(f"{home}/a.txt").status) == (b"new", 403)


def test_replace_warns_about_a_link_to_the_file(page, admin, home, before):
    admin.share(f"{home}/a.txt")
    transfer(page, "Copy", "a.txt", "b.txt")
    expect(dialog(page)).to_contain_text("There is a link to the existing file")
    answer(page, "a.txt", "Skip")
    expect(dialog(page)).to_contain_text("b.txt already exists")
    expect(dialog(page)).not_to_contain_text("will show the new content")


def test_one_answer_for_all_conflicts(page, admin, home, before):
    transfer(page, "Copy", "a.txt", "b.txt")
    dialog(page).get_by_label("Do this for all conflicts").check()
    answer(page, "a.txt", "Replace")
    page.wait_for_selector("text=Copied 2 items.")
    assert contents(admin, home) == before | {"/a.txt": b"new", "/b.txt": b"new"}
    assert [admin.read(f"{home}/a.txt", version=each.version) for each in admin.history(f"{home}/a.txt")] == [
        b"old"
    ]


@pytest.mark.parametrize(("verb", "history"), [("Move", {"keep": 0}), ("Copy", {"overwrites": False})])
def test_replace_warns_if_no_version_is_kept(page, admin, home, before, verb, history):
    admin.set_policy(home, history=history)
    transfer(page, verb, "a.txt")
    expect(dialog(page)).to_contain_text("No version is kept here. Replace cannot be undone.")
    assert contents(admin, home) == before
    button(dialog(page), "Replace").click()
    page.wait_for_selector("text=/(Moved|Copied) a.txt/")
    assert admin.read(f"{home}/a.txt") == b"new"


def test_a_failure_is_shown_after_the_tab_was_closed(page, alice, bob, home):
    alice.stored(f"{home}/from/box/a")
    bob.patch(bob.stored(f"{home}/from/box/private"), mode="0600")
    url = page.url
    with page.expect_response(lambda response: response.status == 202) as started:
        transfer(page, "Copy", "box")
    copy_id = started.value.json()["id"]
    page.goto("about:blank")
    assert (copies.finished(alice, copy_id)["state"], alice.names(f"{home}/box")) == ("failed", ["a"])
    page.goto(url)
    report = page.locator("#copies li").filter(has_text=home)
    expect(report).to_contain_text(f"Could not copy 1 item.{home}/from/box/private")
    assert_accessible(page)
    button(report, "Dismiss").click()
    expect(report).to_have_count(0)


def test_progress_and_stop(page, alice, home):
    """The list is altered so that a copy seems to last."""
    alice.stored(f"{home}/from/a", b"12345")

    def still_running(route):
        response = route.fetch()
        listing = response.json()
        for each in listing.get("items", ()):
            each["state"] = "running"
        route.fulfill(response=response, json=listing)

    page.route("**/v1/copies", still_running)
    transfer(page, "Copy", "a")
    expect(page.locator("#copies")).to_contain_text("1 file, 5 bytes so far.")
    assert_accessible(page)
    button(page, "Stop").click()
    wait_for(page, lambda: not alice.request("GET", "/v1/copies").json()["items"])
    expect(page.locator("#copies")).to_have_count(0)
    page.unroute_all(behavior="wait")
