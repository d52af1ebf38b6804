"""The web UI of a restricted member of a share."""

from contextlib import closing
from types import SimpleNamespace

import pytest
from playwright.sync_api import expect

from callfs.client import Client, PermissionDenied
from tests.acceptance.conftest import ROOMY_LIMITS
from tests.browser.test_sharing import share
from tests.browser.test_trash import open_trash, row
from tests.support.accessibility import assert_accessible
from tests.support.browser import button, dialog, entry, sign_in, wait_for
from tests.support.daemon import Daemon

MEMBERS = ("dana", "erin", "fred")


@pytest.fixture(scope="module")
def office(tmp_path_factory):
    with closing(Daemon(tmp_path_factory.mktemp("members"), {"limits": ROOMY_LIMITS})) as daemon:
        daemon.start()
        with Client(daemon.origin, daemon.keys["carol"]) as admin:
            admin.set_policy("/", history={"keep": 86_400, "overwrites": True})
            keys = {name: admin.add_user(name, restricted=True).key for name in MEMBERS}
            with Client(daemon.origin, keys["dana"]) as dana, Client(daemon.origin, keys["erin"]) as erin:
                yield SimpleNamespace(daemon=daemon, key=keys["dana"], admin=admin, dana=dana, erin=erin)


@pytest.fixture
def team(office):
    path = f"/team-{len(list(office.admin.list('/')))}"
    office.admin.create_share(path, {f"user:{name}": "write" for name in MEMBERS})
    return path


@pytest.fixture
def page(blank, office, team):
    sign_in(blank, office.daemon.origin, office.key, team)
    return blank


def readers(office, path):
    return [name for name in MEMBERS if office.admin.access(path, user=name).level != "none"]


def tree(office, top):
    return [each.path.removeprefix(top) for each in office.admin.list(top, recursive=True)]


def move_home(page, name):
    entry(page, name).drag_to(page.locator("#files"))


def grant(page, name):
    page.get_by_label("Add a person or group").fill(name)
    page.keyboard.press("Enter")


def test_stranded_files_are_restored_as_copies(page, office, team):
    office.erin.mkdir(f"{team}/trip")
    for name in ("a.txt", "day 2/b.txt"):
        office.dana.write(f"{team}/trip/{name}", name.encode())
    office.erin.change(f"{team}/trip", mode=0o700)
    office.erin.remove(f"{team}/trip", recursive=True)
    page.goto(f"{office.daemon.origin}/#trash{team}")
    expect(page.get_by_text("Your file from another member's private folder")).to_have_count(2)
    button(row(page, "trip"), "Restore").click()
    button(dialog(page), "Restore").click()
    page.wait_for_selector("text=Restored 3 items.")
    for name in ("a.txt", "day 2/b.txt"):
        assert office.dana.read(f"/home/dana/Restored/{name}") == name.encode()
    office.dana.remove("/home/dana/Restored", recursive=True, permanent=True)


def test_moving_out_asks(page, office, team):
    office.dana.write(f"{team}/<b>mine", b"")
    office.erin.write(f"{team}/photos/2026/a.jpg", b"photo")
    move_home(page, "<b>mine")
    expect(dialog(page)).to_contain_text("takes access away from erin, fred,")
    button(dialog(page), "Move").click()
    page.wait_for_selector("text=Moved <b>mine.")
    expect(entry(page, "<b>mine")).to_have_count(0)
    move_home(page, "photos")
    expect(dialog(page)).to_contain_text("Only a manager can move photos")
    assert_accessible(page)
    button(page, "Copy and delete").click()
    page.wait_for_selector("text=Copied photos, and deleted the original.")
    assert (tree(office, team), office.dana.read("/home/dana/photos/2026/a.jpg")) == ([], b"photo")
    assert f"{team}/photos/2026/a.jpg" in [each.entry.path for each in office.erin.history(team, recursive=True)]


def test_only_what_was_copied_is_deleted(page, office, team):
    for name in ("busy/changed", "busy/same", "partial/open"):
        office.erin.write(f"{team}/{name}", b"old")
    office.erin.write(f"{team}/partial/secret", b"", private=True)
    held = []
    page.route("**/v1/directories/home/dana/busy?*", lambda route: held.append(route))
    entry(page, "partial").wait_for()
    move_home(page, "busy")
    button(page, "Copy and delete").click()
    (after_the_copy,) = wait_for(page, lambda: held)
    for name in ("added", "changed"):
        office.erin.write(f"{team}/busy/{name}", b"new")
    after_the_copy.continue_()
    expect(page.get_by_role("alert")).to_contain_text("busy/changed: it stays")
    assert tree(office, f"{team}/busy") == ["/added", "/changed"]
    move_home(page, "partial")
    button(page, "Copy and delete").click()
    page.wait_for_selector("text=the copy is incomplete, so nothing was deleted")
    assert tree(office, f"{team}/partial") == ["/open", "/secret"]
    page.reload()
    button(page.locator("#copies"), "Dismiss").click()
    expect(page.locator("#copies")).to_have_count(0)


def test_sharing_one_file(page, office, team):
    office.dana.write(f"{team}/list.txt", b"", private=True)
    share(page, "list.txt")
    grant(page, "nobody")
    dialog(page).get_by_role("alert").wait_for()
    assert tree(office, team) == ["/list.txt"]
    page.route("**/list.txt", lambda route: route.abort() if route.request.method == "PATCH" else route.continue_())
    grant(page, "erin")
    expect(dialog(page).get_by_role("alert")).to_have_text("Cannot reach the server.")
    assert (tree(office, team), readers(office, f"{team}/list.txt")) == (["/list.txt"], ["dana"])
    page.unroute_all()
    assert_accessible(page)
    button(page, "Move and share").click()
    page.wait_for_selector("text=shared that folder with erin")
    assert readers(office, f"{team}/list (shared)/list.txt") == ["dana", "erin"]

    office.dana.write("/home/dana/plan.txt", b"")
    page.click("#files")
    entry(page, "plan.txt").click()
    button(dialog(page), "Share").click()
    grant(page, "fred")
    expect(page.locator("#viewer")).to_have_count(0)
    page.wait_for_selector("text=shared that folder with fred")
    assert readers(office, "/home/dana/plan (shared)/plan.txt") == ["dana", "fred"]


def share_again(page, office, path, user):
    """Open the Share dialog of a file, and share it. Return the paths in its folder."""
    folder, _, name = path.rpartition("/")
    page.goto(f"{office.daemon.origin}/#{folder}")
    share(page, name)
    grant(page, user)
    page.get_by_text(f"shared that folder with {user}").or_(button(page, f"Remove {user}")).wait_for()
    return tree(office, folder)


@pytest.mark.parametrize("in_home", [False, True])
def test_sharing_a_file_with_a_second_person(page, office, team, in_home):
    top = f"/home/dana{team}" if in_home else team
    office.dana.write(f"{top}/x.pdf", b"")
    office.dana.write(f"{top}/other", b"")
    share_again(page, office, f"{top}/x.pdf", "erin")
    path = f"{top}/x (shared)/x.pdf"
    office.dana.write(path, b"a second version")
    assert share_again(page, office, path, "fred") == ["/x.pdf"]
    assert readers(office, path) == ["dana", "erin", "fred"]
    button(page, "Remove erin").click()
    button(page, "Remove").click()
    expect(button(page, "Remove erin")).to_have_count(0)
    assert readers(office, path) == ["dana", "fred"]


@pytest.fixture
def enclosed(office, team):
    """A folder in dana's home as the web UI leaves it after sharing ``x.pdf`` with erin."""
    folder = f"/home/dana{team}/x (shared)"
    office.dana.write(f"{folder}/x.pdf", b"")
    office.dana.set_grants(folder, {"user:erin": "read"})
    return folder


@pytest.mark.parametrize("change", ["added", "deleted", "private"])
def test_the_second_person_gets_only_the_file(page, office, enclosed, change):
    if change == "private":
        office.dana.change(f"{enclosed}/x.pdf", mode=0o600)
    else:
        office.dana.write(f"{enclosed}/notes", b"")
    if change == "deleted":
        office.dana.remove(f"{enclosed}/notes")
    share_again(page, office, f"{enclosed}/x.pdf", "fred")
    expected = ["dana", "fred"] if change == "private" else ["dana", "erin", "fred"]
    assert readers(office, f"{enclosed}/x (shared 2)/x.pdf") == expected
    assert readers(office, enclosed) == ["dana", "erin"]


def test_versions_of_a_hidden_file_stay_private(page, office, team):
    folder = f"/home/dana{team}/offer (private)"
    office.dana.mkdir(folder.rpartition("/")[0])
    office.dana.mkdir(folder, private=True)
    for content in (b"a confidential draft", b"the offer"):
        office.dana.write(f"{folder}/offer.txt", content)
    assert share_again(page, office, f"{folder}/offer.txt", "fred")[-1] == "/offer (shared)/offer.txt"
    assert readers(office, folder) == ["dana"]


def test_a_file_that_arrives_during_the_dialog_is_not_shared(page, office, enclosed):
    page.goto(f"{office.daemon.origin}/#{enclosed}")
    share(page, "x.pdf")
    page.wait_for_selector("text=holds only this file")
    office.dana.write(f"{enclosed}/notes", b"")
    grant(page, "fred")
    expect(dialog(page).get_by_role("alert")).to_contain_text("nothing was shared")
    assert readers(office, f"{enclosed}/notes") == ["dana", "erin"]


def test_a_folder_with_another_name_is_shared_only_by_choice(page, office, team):
    folder = f"/home/dana{team}/Family (shared)"
    office.dana.write(f"{folder}/x.pdf", b"")
    office.dana.set_grants(folder, {"user:erin": "read"})
    page.goto(f"{office.daemon.origin}/#{folder}")
    share(page, "x.pdf")
    button(page, "Move and share").wait_for()
    page.get_by_label("instead of moving the file").check()
    page.wait_for_selector("text=holds only this file")
    grant(page, "fred")
    button(page, "Remove fred").wait_for()
    assert (tree(office, folder), readers(office, folder)) == (["/x.pdf"], ["dana", "erin", "fred"])


def test_hiding_a_file_and_sharing_its_folder(page, office, team):
    office.dana.write(f"{team}/gifts.txt", b"")
    hidden = f"{team}/gifts (private)/gifts.txt"
    share(page, "gifts.txt")
    button(page, "Hide in a private folder").click()
    expect(page.get_by_role("dialog", name="Hide gifts.txt")).to_contain_text("away from erin, fred,")
    button(page, "Hide").click()
    expect(entry(page, "gifts.txt")).to_have_count(0)
    assert readers(office, hidden) == ["dana"]
    share(page, "gifts (private)")
    expect(page.get_by_label("Access level")).not_to_contain_text("Can manage")
    grant(page, "erin")
    button(page, "Remove erin").click()
    expect(page.get_by_label("Access", exact=True)).not_to_contain_text("erinNo access")
    assert readers(office, hidden) == ["dana", "erin"]
    button(page, "Remove").click()
    expect(button(page, "Remove erin")).to_have_count(0)
    assert readers(office, hidden) == ["dana"]

    office.dana.write(f"{team}/pay", b"", private=True)
    page.reload()
    share(page, "pay")
    for name in ("Hide in a private folder", "Hide"):
        button(page, name).click()
    page.wait_for_selector("text=Moved pay to the private folder")
    assert office.dana.stat(f"{team}/pay (private)/pay").mode == 0o600


def test_a_link_to_a_home(page, office):
    office.dana.write("/home/dana/diary", b"", private=True)
    page.click("#files")
    entry(page, "diary").wait_for()
    for includes_private, status in ((False, 404), (True, 200)):
        button(page, "Share").click()
        page.get_by_label("Include my private items").set_checked(includes_private)
        button(page, "Create link").click()
        button(page.get_by_role("dialog", name="Link to a whole home folder?"), "Create link").click()
        token = page.get_by_label("Link address").input_value().rpartition("/")[2]
        assert office.daemon.client(None).request("GET", f"/download/{token}/diary").status == status
        button(page, "Close").click()


def test_taking_back_an_upload(page, office, team):
    for client, name in ((office.dana, "mine"), (office.erin, "hers")):
        client.write(f"{team}/{name}", b"")
        client.remove(f"{team}/{name}")
    open_trash(page, team)
    button(page, "Take back").click()
    button(dialog(page), "Take back").click()
    page.wait_for_selector("text=Took back mine")
    expect(row(page, "mine")).to_contain_text("private")
    (item,) = office.dana.history(f"{team}/mine")
    with pytest.raises(PermissionDenied):
        office.erin.read(f"{team}/mine", version=item.version)


def test_taking_back_destroys_nothing_after_a_promotion(page, office, team):
    office.dana.write(f"{team}/mine", b"only copy")
    office.dana.remove(f"{team}/mine")
    open_trash(page, team)
    button(page, "Take back").click()
    office.admin.set_grants(team, {"user:dana": "manage"})
    button(dialog(page), "Take back").click()
    expect(page.get_by_role("alert")).to_contain_text("Did not take back 1 item")
    (item,) = office.dana.history(f"{team}/mine")
    assert office.dana.read(f"{team}/mine", version=item.version) == b"only copy"


def test_the_ways_in_to_a_deleted_folder(page, office):
    office.dana.write("/home/dana/old/a", b"")
    office.dana.set_grants("/home/dana/old", {"user:erin": "write", "user:fred": "read"})
    office.dana.remove("/home/dana/old", recursive=True)
    page.click("#files")
    expect(page.get_by_role("heading", level=1)).to_have_text("Files")
    button(page, "Share").click()
    of_fred = page.get_by_label("Access to deleted items").get_by_role("listitem").filter(has_text="fred")
    of_fred.get_by_role("button").click()
    button(page, "Remove").click()
    expect(of_fred).to_have_count(0)
    open_trash(page, "/home/dana")
    button(row(page, "old"), "Restore").click()
    expect(page.get_by_label("In effect again")).to_contain_text("user:erin")
    assert readers(office, "/home/dana/old/a") == ["dana", "erin"]


def test_the_administrator(blank, office, team):
    office.erin.write("/home/erin/letter", b"")
    office.erin.write(f"{team}/agenda", b"")
    sign_in(blank, office.daemon.origin, office.daemon.keys["carol"], "recent")
    entry(blank, "agenda").wait_for()
    assert entry(blank, "letter").count() == 0
    button(blank, "Other users' homes").click()
    entry(blank, "letter").wait_for()

    blank.goto(f"{office.daemon.origin}/#admin/policies{team}")
    office.admin.add_user("alex")
    office.admin.set_grants(team, {"user:alex": "read"})
    blank.goto(f"{office.daemon.origin}/#admin/users")
    button(row(blank, "alex"), "Remove").click()
    button(dialog(blank), "Remove").click()
    warnings = blank.locator(".toast.error").filter(has_text=team)
    expect(warnings).to_have_count(1)
    button(blank, "Add user").click()
    blank.get_by_label("User name").fill("alex")
    button(blank, "Add").click()
    button(blank, "Reuse the name").click()
    expect(warnings).to_have_count(2)
