"""Undo, the trash and versions in the web UI."""

import secrets
import ssl

import pytest
from playwright.sync_api import expect

from callfs.client import Client
from tests.acceptance.test_permission_levels import call
from tests.support.accessibility import assert_accessible
from tests.support.browser import PHONE, button, dialog, entry, select, set_constant, sign_in

WEEK = 7 * 86_400


@pytest.fixture(autouse=True)
def _history(admin, home):
    admin.set_policy(home, history={"keep": WEEK, "overwrites": True})


def open_trash(page, folder):
    page.evaluate("(folder) => (location.hash = `trash${folder}`)", folder)


def names(page):
    return page.locator(".trash-list .name")


def bulk(page, label):
    page.get_by_label("Select all").check()
    button(page.locator(".trash-bar"), label).click()


def row(page, name):
    return page.locator("tr, .trash-list li").filter(has=page.get_by_text(name, exact=True))


def test_undo(page, alice, home):
    for name in ("a.txt", "box/b.txt"):
        alice.stored(f"{home}/{name}", name.encode())
    select(page, "a.txt", "box")
    button(page, "Delete").click()
    expect(dialog(page)).to_contain_text("stay in the trash for 7 days")
    button(dialog(page), "Delete").click()
    page.wait_for_selector("text=Moved 2 items to the trash.")
    assert alice.names(home) == []
    assert_accessible(page)
    button(page, "Undo").click()
    page.wait_for_selector("text=Restored 2 items.")
    entry(page, "box").wait_for()
    assert (alice.content(f"{home}/a.txt"), alice.content(f"{home}/box/b.txt")) == (b"a.txt", b"box/b.txt")


def test_undo_replaces_nothing(page, alice, home):
    path = alice.stored(f"{home}/a.txt", b"old")
    select(page, "a.txt")
    button(page, "Delete").click()
    button(dialog(page), "Delete").click()
    button(page, "Undo").wait_for()
    alice.stored(path, b"new")
    button(page, "Undo").click()
    expect(page.get_by_role("alert")).to_contain_text("Could not restore 1 item.")
    assert alice.content(path) == b"new"


def test_no_undo_without_a_trash(page, alice, admin, home):
    admin.set_policy(home, history={"keep": 0})
    alice.stored(f"{home}/a.txt")
    select(page, "a.txt")
    button(page, "Delete").click()
    expect(dialog(page)).to_contain_text("This cannot be undone.")
    button(dialog(page), "Delete").click()
    page.wait_for_selector("text=Deleted a.txt permanently.")
    assert button(page, "Undo").count() == 0
    open_trash(page, home)
    page.wait_for_selector("text=The server keeps no trash")


def test_trash(page, alice, home):
    for name in ("a.txt", "b.txt", "taken.txt"):
        alice.delete(alice.stored(f"{home}/{name}", name.encode()))
    alice.stored(f"{home}/taken.txt", b"new")
    open_trash(page, home)
    expect(names(page)).to_have_text(["taken.txt", "b.txt", "a.txt"])
    assert_accessible(page)
    page.set_viewport_size(PHONE)
    assert_accessible(page)
    button(row(page, "a.txt"), "Restore").click()
    expect(names(page)).to_have_text(["taken.txt", "b.txt"])
    page.get_by_label("Select b.txt").check()
    button(page.locator(".trash-bar"), "Delete permanently").click()
    button(dialog(page), "Delete permanently").click()
    expect(names(page)).to_have_text(["taken.txt"])
    button(row(page, "taken.txt"), "Restore").click()
    button(dialog(page), "Keep both").click()
    page.wait_for_selector("text=The trash is empty")
    page.wait_for_selector("text=stay here for 7 days")
    assert_accessible(page)
    contents = {name: alice.content(f"{home}/{name}") for name in alice.names(home)}
    assert contents == {"a.txt": b"a.txt", "taken.txt": b"new", "taken (2).txt": b"taken.txt"}


def test_a_long_trash(page, alice, home):
    """It starts with the latest deletion, and says when a selection does not cover everything."""
    for name in ("Old résumé", *(f"{number:03}" for number in range(202)), "zebra"):
        alice.delete(alice.stored(f"{home}/{name}"))
    open_trash(page, home)
    expect(names(page)).to_have_count(200)
    expect(names(page).first).to_have_text("zebra")
    page.get_by_label("Select all").check()
    button(page, "Select those too").click()
    page.wait_for_selector("text=204 selected")
    page.reload()
    page.get_by_label("Search the trash").fill("RESUME old")
    expect(names(page)).to_have_text(["Old résumé"])


def test_restore_only_the_loaded_items(page, alice, home):
    for name in "abcdefgh":
        alice.delete(alice.stored(f"{home}/{name}"))
    # Each item takes a request. With 200 of them, the wait below would measure the speed of the machine.
    set_constant(page, "files/trash.js", "ROWS_PER_STEP", 5)
    open_trash(page, home)
    page.reload()
    bulk(page, "Restore")
    page.wait_for_selector("text=Restored 5 items. More items were not loaded yet")
    expect(names(page)).to_have_text(list("cba"))
    assert alice.names(home) == list("defgh")


@pytest.mark.parametrize("folder", ["box", "box (2)"])
def test_restore_a_folder_and_items_from_inside_it(page, alice, home, folder):
    for name in ("box/inner/a", "box/inner/b", "box/c"):
        alice.stored(f"{home}/{name}")
    alice.patch(f"{home}/box", mode="0700")
    for name in ("box/inner/a", "box/inner", "box"):
        alice.delete(f"{home}/{name}", "recursive=true")
    if folder != "box":
        alice.delete(alice.stored(f"{home}/box/of the new box"))
    open_trash(page, home)
    bulk(page, "Restore")
    if folder != "box":
        button(dialog(page), "Keep both").click()
    page.wait_for_selector("text=The trash is empty")
    assert (alice.names(f"{home}/{folder}"), alice.names(f"{home}/{folder}/inner")) == (["c", "inner"], ["a", "b"])
    assert alice.head(f"{home}/{folder}")["X-CallFS-Mode"] == "0700"
    assert folder == "box" or alice.names(f"{home}/box") == ["of the new box"]


def test_bulk_restore_names_what_it_skips(page, alice, home):
    for name in ("a", "b", "free"):
        alice.delete(alice.stored(f"{home}/{name}", b"old"))
    for name in ("a", "b"):
        alice.stored(f"{home}/{name}", b"new")
    open_trash(page, home)
    bulk(page, "Restore")
    dialog(page).get_by_label("Do this for all conflicts").check()
    button(dialog(page), "Skip").click()
    expect(page.get_by_role("alert")).to_contain_text(f"2 items.The name is in use: {home}/b, {home}/a")
    page.wait_for_selector(f"text=Restored {home}/free.")
    assert [alice.content(f"{home}/{name}") for name in alice.names(home)] == [b"new", b"new", b"old"]


def test_empty_trash(blank, start_daemon):
    """It covers a restricted user's home and shares, and keeps firm items, those of others, and versions."""
    daemon = start_daemon()
    with Client(daemon.origin, daemon.keys["carol"]) as admin:
        key = admin.add_user("dana", restricted=True).key
        for path, firm in (("/home/dana", False), ("/firm", True), ("/private/team", False)):
            if path != "/home/dana":
                admin.create_share(path, {"user:dana": "write"})
            admin.set_policy(path, history={"keep": WEEK, "overwrites": True, "firm": firm})
        admin.change("/private", mode=0o700)
        with Client(daemon.origin, key) as dana:
            for client, path in (
                (admin, "/private/team/a"),
                (admin, "/firm/b"),
                (dana, "/firm/own"),
                (dana, "/home/dana/old/c"),
            ):
                client.write(path, b"")
                client.remove(path)
            dana.move("/home/dana/old", "/home/dana/renamed")
            dana.remove("/home/dana/renamed")
            for content in (b"1", b"2"):
                dana.write("/home/dana/live", content)
        sign_in(blank, daemon.origin, key, "trash")
        expect(names(blank)).to_have_text(["renamed", "c", "own", "b", "a"])
        button(blank, "Empty trash").click()
        expect(dialog(blank)).to_contain_text("2 items will be deleted for good")
        expect(dialog(blank)).to_contain_text("You may not delete 1 upload of yours.")
        expect(dialog(blank)).to_contain_text("The trash keeps 2 items that other users deleted, unless")
        button(dialog(blank), "Delete permanently").click()
        blank.wait_for_selector("text=Deleted 2 items permanently. Took back own")
        expect(names(blank)).to_have_text(["own", "b", "a"])
        blank.get_by_label("Select all").check()
        button(blank.locator(".trash-bar"), "Delete permanently").click()
        expect(blank.get_by_role("alert")).to_contain_text("Firm retention protects 2 items.")
        expect(blank.get_by_role("alert")).to_contain_text("Only a manager can delete /private/team/a permanently.")
        left = [item.entry.path for item in admin.history("/", recursive=True)]
        assert left == ["/firm/b", "/firm/own", "/home/dana/live", "/private/team/a"]


def test_an_editor_is_not_promised_the_files_of_others(blank, daemon, alice, bob, carol, home):
    for folder, uploader in (("mixed", alice), ("own", bob)):
        bob.post(f"{home}/{folder}/")
        uploader.stored(f"{home}/{folder}/a")
    alice.stored(f"{home}/hers")
    call(carol, "PATCH", f"/v1/grants{home}", grants={"user:bob": "write"})
    for name in ("mixed", "own", "hers"):
        assert bob.request("DELETE", f"/v1/files{home}/{name}?recursive=true").status == 204
    sign_in(blank, daemon.origin, daemon.keys["bob"], f"trash{home}")
    button(blank, "Empty trash").click()
    expect(dialog(blank)).to_contain_text(f"{home}/own will be deleted for good")
    expect(dialog(blank)).to_contain_text(f"Only a manager can delete {home}/hers permanently.")
    button(dialog(blank), "Delete permanently").click()
    expect(names(blank)).to_have_text(["hers", "mixed"])


def test_an_administrator_empties_only_what_they_deleted(blank, daemon, alice, admin, home):
    for name in ("hers", "mine"):
        for content in (b"1", b"2"):
            alice.put(f"{home}/{name}", content)
    alice.delete(f"{home}/hers")
    admin.remove(f"{home}/mine")
    sign_in(blank, daemon.origin, daemon.keys["carol"], f"trash{home}")
    button(blank, "Empty trash").click()
    button(dialog(blank), "Delete permanently").click()
    expect(names(blank)).to_have_text(["hers"])
    expect(button(blank, "Empty trash")).to_have_count(0)
    assert [item.entry.path for item in admin.history(home, recursive=True)] == [f"{home}/hers"] * 2


def test_purged_items_are_named(page, daemon, admin):
    name = f"full-{secrets.token_hex(4)}"
    key = admin.add_user(name, quota={"files": 1}).key
    admin.set_policy(f"/home/{name}", history={"keep": WEEK, "purgeable": True})
    admin.set_grants(f"/home/{name}", {"user:alice": "write"})
    with Client(daemon.origin, key, tls=ssl.create_default_context(cafile=daemon.cert_path)) as user:
        for number in range(4):  # the last write finds more than twice the quota in the history
            user.write(f"/home/{name}/{number}.txt", b"")
            user.remove(f"/home/{name}/{number}.txt")
    assert list(admin.losses(f"/home/{name}", recursive=True))
    open_trash(page, f"/home/{name}")
    page.get_by_text("1 item purged early").click()
    expect(row(page, f"/home/{name}/0.txt")).to_be_visible()
    assert_accessible(page)


def test_restore_one_file_of_a_deleted_folder(page, alice, home):
    for name in ("box/inner/a.txt", "box/inner/b.txt"):
        alice.stored(f"{home}/{name}", b"text")
    alice.delete(f"{home}/box", "recursive=true")
    open_trash(page, home)
    expect(names(page)).to_have_text(["box"])
    for name in ("box", "inner"):
        page.locator("main").get_by_role("link", name=name).click()
    button(row(page, "a.txt"), "Restore").click()
    expect(names(page)).to_have_text(["b.txt"])
    assert alice.names(f"{home}/box/inner") == ["a.txt"]


def test_permanent_deletion_needs_manage(blank, daemon, alice, admin, home):
    admin.set_grants(home, {"user:bob": "write"})
    alice.delete(alice.stored(f"{home}/a.txt"))
    sign_in(blank, daemon.origin, daemon.keys["bob"], f"trash{home}")
    expect(row(blank, "a.txt").get_by_role("button")).to_have_text(["Restore"])
    admin.set_grants(home, {"user:bob": "manage"})
    blank.reload()
    expect(row(blank, "a.txt").get_by_role("button")).to_have_text(["Restore", "Delete permanently"])


def test_versions(page, alice, home):
    for content in (b"1", b"22", b"333"):
        path = alice.stored(f"{home}/a.txt", content)
    select(page, "a.txt")
    button(page, "Details").click()
    versions = page.get_by_label("Versions").get_by_role("listitem")
    expect(versions).to_contain_text(["2 bytes", "1 byte"])
    with page.expect_download() as download:
        button(versions.first, "Download").click()
    assert (download.value.suggested_filename, download.value.path().read_bytes()) == ("a.txt", b"22")
    button(versions.last, "Restore").click()
    button(dialog(page), "Restore").click()
    expect(versions).to_contain_text(["3 bytes", "2 bytes"])
    assert alice.content(path) == b"1"
