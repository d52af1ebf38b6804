"""Grants and links in the web UI."""

import secrets
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

from tests.acceptance.s3_api.test_public_reads import document, statement
from tests.acceptance.test_permission_levels import call
from tests.support.accessibility import assert_accessible
from tests.support.browser import PHONE, button, dialog, entry, reword_next_response, select, sign_in, window
from tests.support.s3_api import RawS3, s3_client, s3_settings
from tests.support.waiting import eventually


def share(page, name):
    select(page, name)
    button(page, "Share").click()
    page.wait_for_selector("text=Other users")


def create_link(page):
    button(page, "Create link").click()
    return urlsplit(page.get_by_label("Link address").input_value()).path


def test_grants(page, browser, daemon, alice, bob, admin, home):
    group, folder = f"team-{secrets.token_hex(4)}", f"{home}/box"
    admin.add_to_group(group, ["bob"])
    path = alice.stored(f"{folder}/a.txt", b"text")
    share(page, "box")
    button(page, "Make private").click()
    expect(dialog(page)).to_contain_text("takes access away from all users who are not restricted")
    assert bob.get(path).status == 200
    button(dialog(page), "Make private").click()
    expect(page.get_by_label("Access", exact=True)).to_contain_text("Other usersNo access")
    assert bob.get(path).status == 404

    picker = page.get_by_label("Add a person or group")
    picker.fill("nobody-at-all")
    reword_next_response(page, "**/v1/grants/**", "PATCH")
    page.keyboard.press("Enter")
    expect(dialog(page).get_by_role("alert")).to_have_text("There is no user named nobody-at-all.")
    picker.fill("bo")
    page.get_by_role("option", name="bob", exact=True).wait_for()
    page.keyboard.press("Enter")
    expect(dialog(page).get_by_role("alert")).to_have_text("There is no user named bo.")
    picker.fill(group[2:].upper())
    assert_accessible(page)
    page.get_by_role("option", name=f"{group} group").click()
    page.get_by_label("Access level").select_option("write")
    button(page, "Grant access").click()
    expect(page.get_by_label("Access", exact=True)).to_contain_text(f"{group} (group)Can edit")
    assert bob.put(path, b"changed").status == 200
    page.set_viewport_size(PHONE)
    assert_accessible(page)

    with window(browser) as other:
        sign_in(other, daemon.origin, daemon.keys["bob"], "shared")
        card = other.locator("main").get_by_title(folder)
        card.wait_for()
        assert_accessible(other)
        card.click()
        entry(other, "a.txt").wait_for()
        button(page, f"Remove {group} (group)").click()
        button(page, "Remove").click()
        expect(other.get_by_role("option")).to_have_count(0)
    button(page, "Stop being private").click()
    button(page, "Make private").wait_for()
    assert bob.content(path) == b"changed"


def test_link_works_repeatedly_by_default(page, alice, nobody, home):
    alice.stored(f"{home}/a.txt", b"text")
    share(page, "a.txt")
    link = create_link(page)
    assert [nobody.request("GET", link).body for _ in range(3)] == [b"text"] * 3
    button(dialog(page), "Revoke").click()
    button(page.get_by_role("dialog", name="Revoke this link?"), "Revoke").click()
    button(page, "Create link").wait_for()
    assert nobody.request("GET", link).status == 404


def test_an_address_can_be_copied_again(page, alice, home):
    alice.stored(f"{home}/a.txt", b"text")
    share(page, "a.txt")
    link = create_link(page)
    page.reload()
    page.click("#links")
    button(page.get_by_role("row").filter(has_text=home), "Copy link").click()
    assert urlsplit(page.get_by_label("Link address").input_value()).path == link


def test_link_options_and_list(page, alice, nobody, home):
    alice.made(f"{home}/box")
    share(page, "box")
    page.get_by_label("Others can").select_option("upload")
    page.get_by_label("Can be used").select_option("5")
    page.get_by_label("Expires in").select_option(label="1 year")
    link = create_link(page)
    assert nobody.request("PUT", f"{link}/a.txt", b"text").status == 201
    page.keyboard.press("Escape")
    button(page, "Share").click()
    page.get_by_label("Password").fill("secret")
    assert nobody.request("GET", create_link(page)).status in (401, 403)
    page.keyboard.press("Escape")
    page.click("#links")
    rows = page.get_by_role("row").filter(has_text=f"{home}/box")
    expect(rows).to_contain_text(["Downloads, with a passwordUnlimited", "Uploads1 file received, 4 more allowed"])
    assert_accessible(page)
    button(rows.last, "Revoke").click()
    button(dialog(page), "Revoke").click()
    expect(rows).to_have_count(1)
    assert nobody.request("PUT", f"{link}/b.txt", b"text").status == 404


def test_reader_is_offered_only_short_links(page, bob, nobody, home):
    bob.stored(f"{home}/box/a.txt", b"text")
    share(page, "box")
    assert page.get_by_label("Expires in").locator("option").all_inner_texts() == ["1 hour", "1 day"]
    assert dialog(page).get_by_role("button").all_text_contents() == ["Close", "Create link"]
    assert nobody.request("GET", f"{create_link(page)}/a.txt").body == b"text"


def test_the_dialog_lists_links_of_other_users_and_of_ancestors(page, alice, admin, home):
    alice.stored(f"{home}/a.txt", b"text")
    admin.share(home)
    share(page, "a.txt")
    access = page.get_by_label("Access", exact=True)
    expect(access).to_contain_text(f"Anyone with carol's link to {home}Can view")
    expect(access).to_contain_text("AdministratorsCan manage")
    create_link(page)
    expect(access).to_contain_text("Anyone with alice's linkCan view")


def test_the_owner_controls_the_links_of_others(page, alice, bob, nobody, home):
    alice.stored(f"{home}/folder/a.txt", b"text")
    alice.request("PATCH", f"/v1/grants{home}/folder", b'{"grants": {"user:bob": "write"}}')
    link = f"/download/{bob.link(f'{home}/folder/a.txt').json()['token']}"
    share(page, "folder")
    row = dialog(page).get_by_role("row").filter(has_text=f"{home}/folder/a.txt · By bob")
    expect(row.get_by_role("button")).to_have_text(["Revoke"])
    button(page, "Make private").click()
    button(page.get_by_role("dialog", name="Make folder private?"), "Make private").click()
    button(page, "Stop being private").wait_for()
    assert nobody.request("HEAD", link).status == 404
    button(row, "Revoke").click()
    button(page.get_by_role("dialog", name="Revoke this link?"), "Revoke").click()
    expect(row).to_have_count(0)
    button(page, "Stop being private").click()
    button(page, "Make private").wait_for()
    assert nobody.request("HEAD", link).status == 404


@pytest.mark.parametrize(("answer", "status"), [("Share it", 200), ("Keep it private", 404)])
def test_a_copy_into_a_share_asks(page, alice, bob, admin, home, answer, status):
    admin.create_share(f"{home}/team", {"user:alice": "write", "user:bob": "write"})
    alice.stored(f"{home}/own/box/a.txt")
    alice.patch(f"{home}/own", mode="0700")
    entry(page, "own").click()
    select(page, "box")
    button(page, "Copy").click()
    page.go_back()
    entry(page, "team").click()
    page.wait_for_url("**/team*")
    button(page, "Copy here").click()
    expect(dialog(page)).to_contain_text("shared with bob")
    button(dialog(page), answer).click()
    page.wait_for_selector("text=Copied box.")
    assert bob.get(f"{home}/team/box/a.txt").status == status

    select(page, "box")
    button(page, "Copy").click()
    button(page, "Copy here").click()
    page.wait_for_selector('[role=option]:has-text("box (2)")')
    eventually(lambda: alice.exists(f"{home}/team/box (2)/a.txt"))
    assert bob.get(f"{home}/team/box (2)/a.txt").status == status


def test_a_move_or_copy_names_who_gains_access(page, alice, admin, home):
    for name in ("linked/x", "granted/x", "a.txt", "b.txt"):
        alice.stored(f"{home}/{name}")
    alice.patch(home, mode="0700")
    admin.set_grants(f"{home}/granted", {"user:bob": "read"})
    share(page, "linked")
    page.get_by_label("Include my private items").check()
    create_link(page)
    page.keyboard.press("Escape")
    button(page, "Clear the selection").click()
    expect(entry(page, "linked")).to_contain_text("has a link")
    expect(entry(page, "granted")).to_contain_text("shared")
    for folder, reader in (("linked", f"anyone with your link to {home}/linked"), ("granted", "bob")):
        entry(page, "a.txt").drag_to(entry(page, folder))
        expect(dialog(page)).to_contain_text(f"shared with {reader}, so")
        button(page, "Cancel").click()
    alice.patch(f"{home}/b.txt", mode="0600")
    expect(entry(page, "b.txt")).to_contain_text("private")
    select(page, "b.txt")
    button(page, "Copy").click()
    entry(page, "linked").click()
    entry(page, "x").wait_for()
    button(page, "Copy here").click()
    expect(dialog(page)).to_contain_text("anyone with your link")
    button(page, "Cancel").click()
    assert alice.names(f"{home}/linked") == alice.names(f"{home}/granted") == ["x"]


def test_a_move_names_the_owner_of_a_private_folder(page, alice, bob, admin, home):
    bob.made(f"{home}/inbox")
    admin.set_grants(f"{home}/inbox", {"user:alice": "write"})
    bob.patch(f"{home}/inbox", mode="0700")
    alice.stored(f"{home}/own/a.txt")
    alice.patch(f"{home}/own", mode="0700")
    entry(page, "own").click()
    select(page, "a.txt")
    button(page, "Move").click()
    page.go_back()
    entry(page, "inbox").click()
    page.wait_for_url("**/inbox*")
    button(page, "Move here").click()
    expect(dialog(page)).to_contain_text("shared with bob, so")


def test_the_dialog_shows_and_ends_public_reads(blank, start_daemon):
    daemon = start_daemon(s3_settings())
    s3, visitor = s3_client(daemon, "carol"), RawS3(daemon, None)
    s3.create_bucket(Bucket="media")
    for key in ("a.txt", "b.txt", "c.png"):
        s3.put_object(Bucket="media", Key=key, ACL="public-read" if key.endswith("txt") else "private")
    s3.put_bucket_policy(Bucket="media", Policy=document(statement("media", resource="/*.png")))

    def statuses():
        return [visitor("GET", f"/media/{key}").status for key in ("a.txt", "b.txt", "c.png")]

    sign_in(blank, daemon.origin, daemon.keys["carol"], "/media")
    share(blank, "a.txt")
    access = blank.get_by_label("Access", exact=True)
    expect(access).to_contain_text("Anyone, without signing inCan view · download this object")
    button(access, "Remove Anyone, without signing in").click()
    button(blank, "Remove").click()
    expect(access).not_to_contain_text("Anyone")
    assert statuses() == [403, 200, 200]
    button(dialog(blank), "Close").click()
    blank.get_by_role("link", name="Files").first.click()
    share(blank, "media")
    expect(access).to_contain_text("download /media/*.png by the bucket policy")
    expect(access).to_contain_text("objects in /media that have the ACL public-read")
    assert_accessible(blank)
    button(access, "Remove Anyone, without signing in").first.click()
    button(blank, "End public access").click()
    expect(access).not_to_contain_text("Anyone")
    assert statuses() == [403, 403, 403]


def test_a_second_link(page, alice, home):
    alice.stored(f"{home}/a.txt", b"text")
    share(page, "a.txt")
    first = create_link(page)
    button(page, "Create another link").click()
    assert create_link(page) != first
    expect(button(dialog(page), "Revoke")).to_have_count(2)


@pytest.mark.parametrize("includes_below", [True, False])
def test_removing_a_person_lists_their_grants_on_subfolders(page, alice, bob, home, includes_below):
    path = alice.stored(f"{home}/Project/Plans/a.txt", b"text")
    alice.patch(f"{home}/Project", mode="0700")
    call(alice, "PATCH", f"/v1/grants{home}/Project", grants={"user:bob": "read"})
    call(alice, "PATCH", f"/v1/grants{home}/Project/Plans", grants={"user:bob": "write"})
    share(page, "Project")
    button(page, "Remove bob").click()
    question = page.get_by_role("dialog", name="Remove this access?")
    expect(question.get_by_role("listitem")).to_have_text([f"{home}/Project/PlansCan edit"])
    assert_accessible(page)
    question.get_by_label("Remove that access too").set_checked(includes_below)
    button(question, "Remove").click()
    expect(button(page, "Remove bob")).to_have_count(0)
    assert bob.get(path).status == (404 if includes_below else 200)


def test_the_picker_knows_earlier_grantees_and_other_letter_cases(blank, daemon, admin):
    suffix = secrets.token_hex(4)
    owner, friend = f"ann{suffix}", f"ben{suffix}"
    key = admin.add_user(owner, restricted=True).key
    admin.add_user(friend, display_name="Ben Jones")
    for name in (f"eve{suffix}", f"EVE{suffix}"):
        admin.add_user(name)
    for name in ("first", "second"):
        admin.write(f"/home/{owner}/{name}/a", b"")
    sign_in(blank, daemon.origin, key, f"/home/{owner}")
    share(blank, "first")
    picker = blank.get_by_label("Add a person or group")
    picker.fill(f"Eve{suffix}")
    blank.keyboard.press("Enter")
    expect(dialog(blank).get_by_role("alert")).to_contain_text("Several names match")
    picker.fill(friend.title())
    blank.keyboard.press("Enter")
    expect(blank.get_by_label("Access", exact=True)).to_contain_text(friend)
    blank.reload()
    share(blank, "second")
    picker.fill("ben jones")
    blank.get_by_role("option", name=f"Ben Jones ({friend})").click()
    button(blank, "Grant access").click()
    expect(blank.get_by_label("Access", exact=True)).to_contain_text(f"Ben Jones ({friend})")


def test_a_failed_check_is_not_shown_as_a_lack_of_permission(page, alice, home):
    alice.patch(alice.stored(f"{home}/a.txt"), mode="0600")
    page.route("**/v1/readers/preview", lambda route: route.abort())
    share(page, "a.txt")
    expect(dialog(page).get_by_role("alert")).to_have_text("Cannot reach the server.")
