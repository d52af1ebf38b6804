"""The admin console: users, their credentials, and groups."""

import json

import pytest
from playwright.sync_api import expect

from tests.browser.test_admin_health import assert_accessible_at_both_widths, row, tab
from tests.support.browser import button, dialog, entry, reword_next_response, sign_in
from tests.support.ports import free_port
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(120)


@pytest.fixture
def node(start_daemon):
    s3 = {"listen_addr": f"127.0.0.1:{free_port('127.0.0.1')}"}
    return start_daemon({"s3": s3, "auth": {"key_secret": "a secret for the S3 keys"}})


@pytest.fixture
def api(node):
    """A function that calls the API as an administrator, and returns the JSON response."""
    client = node.client("carol")

    def call(method, route, body=None):
        response = client.request(method, f"/v1/{route}", None if body is None else json.dumps(body).encode())
        assert response.status < 300, response.body
        return response.json() if response.body else None

    return call


def me(node, key):
    return node.client(None).request("GET", "/v1/me", headers={"Authorization": f"Bearer {key}"})


def submit(page, label):
    """Submit the topmost dialog, and wait until it has closed."""
    title = dialog(page).get_by_role("heading").first.inner_text()
    button(dialog(page), label).click()
    expect(page.get_by_role("dialog", name=title, exact=True)).to_have_count(0)


def test_a_corrected_error_disappears_when_the_browser_refuses_another_field(blank, daemon):
    sign_in(blank, daemon.origin, daemon.keys["carol"], "admin/users")
    button(blank, "Add user").click()
    form = dialog(blank)
    form.get_by_label("User name").fill("not a name")
    button(form, "Add").click()
    expect(form.get_by_role("alert")).to_contain_text("A user name must be")
    form.get_by_label("User name").fill("una")
    form.get_by_label("Signs in with").select_option("password")
    button(form, "Add").click()
    expect(form.get_by_label("Password", exact=True)).to_be_focused()
    expect(form.get_by_role("alert")).to_have_count(0)


def test_adding_editing_and_removing_a_user(blank, node, api):
    api("POST", "groups", {"group": "family"})
    api("POST", "groups", {"group": "office"})
    sign_in(blank, node.origin, node.keys["carol"], "admin/users")
    button(blank, "Add user").click()
    dialog(blank).get_by_label("User name").fill("alice")
    dialog(blank).get_by_label("Signs in with").select_option("key")
    for ambiguous in ("5", "10.000 B"):
        dialog(blank).get_by_label("Maximum size").fill(ambiguous)
        button(dialog(blank), "Add").click()
        expect(dialog(blank).get_by_role("alert")).to_contain_text("Maximum size: enter a value such as")
    dialog(blank).get_by_label("Maximum size").fill("1.5 gib")
    reword_next_response(blank, "**/v1/users")
    button(dialog(blank), "Add").click()
    expect(dialog(blank).get_by_role("alert")).to_contain_text("User alice already exists")
    assert_accessible_at_both_widths(blank)
    dialog(blank).get_by_label("User name").fill("dana")
    submit(blank, "Add")
    key = dialog(blank).get_by_label("API key", exact=True).input_value()
    assert_accessible_at_both_widths(blank)
    submit(blank, "Done")
    found = me(node, key).json()
    assert (found["user"], found["is_restricted"], found["quota"]) == ("dana", True, {"bytes": 3 << 29})

    api("POST", "groups", {"group": "office", "members": ["dana"]})
    blank.reload()
    button(row(blank, "dana"), "Edit").click()
    dialog(blank).get_by_label("Administrator").check()
    dialog(blank).get_by_label("Restricted").uncheck()
    dialog(blank).get_by_label("Maximum number of files").fill("7")
    dialog(blank).get_by_label("family").check()
    dialog(blank).get_by_label("office").uncheck()
    assert_accessible_at_both_widths(blank)
    submit(blank, "Save")
    expect(row(blank, "dana")).to_contain_text("Administrator")
    found = me(node, key).json()
    assert (found["is_admin"], found["is_restricted"], found["groups"]) == (True, False, ["family"])
    assert found["quota"] == {"bytes": 3 << 29, "files": 7}

    button(row(blank, "dana"), "Edit").click()
    dialog(blank).get_by_label("Disabled").check()
    dialog(blank).get_by_label("Maximum size").fill("")
    submit(blank, "Save")
    expect(row(blank, "dana")).to_contain_text("Disabled")
    assert (me(node, key).status, api("GET", "users/dana")["quota"]) == (401, {"files": 7})

    button(row(blank, "dana"), "Remove").click()
    submit(blank, "Cancel")
    assert api("GET", "users/dana")["user"] == "dana"
    button(row(blank, "dana"), "Remove").click()
    submit(blank, "Remove")
    expect(row(blank, "dana")).to_have_count(0)
    assert "dana" not in [each["user"] for each in api("GET", "users")["users"]]


def test_a_used_name_needs_a_confirmation(blank, node, api):
    api("POST", "users", {"user": "alex"})
    api("POST", "groups", {"group": "board"})
    api("PATCH", "grants/home/alex", {"grants": {"group:board": "read"}})
    api("DELETE", "users/alex")
    api("DELETE", "groups/board")
    sign_in(blank, node.origin, node.keys["carol"], "admin/users")
    button(blank, "Add user").click()
    dialog(blank).get_by_label("User name").fill("alex")
    dialog(blank).get_by_label("Signs in with").select_option("key")
    button(dialog(blank), "Add").click()
    expect(dialog(blank)).to_contain_text("The new user would get the home /home/alex")
    submit(blank, "Cancel")
    expect(dialog(blank).get_by_role("alert")).to_contain_text("Choose another name")
    assert "alex" not in [each["user"] for each in api("GET", "users")["users"]]
    button(dialog(blank), "Add").click()
    button(blank, "Reuse the name").click()
    button(blank, "Done").click()
    expect(row(blank, "alex")).to_contain_text("Restricted")

    blank.goto(f"{node.origin}/#admin/groups")
    button(blank, "Create group").click()
    dialog(blank).get_by_label("Name", exact=True).fill("board")
    button(dialog(blank), "Create").click()
    expect(dialog(blank)).to_contain_text("The new group would get the grants on /home/alex")
    button(blank, "Reuse the name").click()
    expect(row(blank, "board")).to_be_visible()


def test_the_end_of_a_rotated_key_is_shown(blank, node, api):
    api("POST", "users", {"user": "dana"})
    api("POST", "users/dana/rotate", {})
    sign_in(blank, node.origin, node.keys["carol"], "admin/users")
    button(row(blank, "dana"), "Credentials").click()
    expect(dialog(blank)).to_contain_text("The previous key works until")


@pytest.mark.parametrize("role", [{}, {"is_restricted": False}, {"is_admin": True}])
def test_files_opens_the_home_of_every_user(blank, node, api, role):
    node.client().stored("/docs/tax.pdf")
    sign_in(blank, node.origin, api("POST", "users", {"user": "dana", **role})["key"])
    expect(blank).to_have_url(f"{node.origin}/#/home/dana")
    expect(blank.locator("#files")).to_have_attribute("href", "#/home/dana")
    expect(blank.get_by_text("This folder is empty")).to_be_visible()
    root = blank.locator("#menu").get_by_role("link", name="All files")
    expect(root).to_have_count(len(role))
    if role:
        root.click()
        expect(entry(blank, "docs")).to_be_visible()


def test_usage_and_users_in_the_configuration(blank, node, api):
    node.client().stored("/backups/old", bytes(1000))
    api("PATCH", "policy/backups", {"history": {"keep": 3600, "firm": True}})
    node.client().stored("/docs/file", bytes(2000))
    node.client().request("DELETE", "/v1/files/backups/old")
    eventually(lambda: api("GET", "users/alice/usage")["history"]["firm_bytes"])
    sign_in(blank, node.origin, node.keys["carol"], "admin/users")
    expect(row(blank, "bob").get_by_role("cell").nth(3)).to_have_text("0 bytes0 files")
    expect(button(row(blank, "alice"), "Remove")).to_have_count(0)
    button(row(blank, "alice"), "Edit").click()
    expect(dialog(blank)).to_contain_text("defined in the configuration")
    expect(dialog(blank).get_by_role("checkbox")).to_have_count(0)
    dialog(blank).get_by_label("Maximum size").fill("4 KB")
    submit(blank, "Save")
    expect(row(blank, "alice")).to_contain_text("3 KB of 4 KB")
    expect(row(blank, "alice").get_by_role("meter")).to_have_js_property("value", 0.75)
    assert_accessible_at_both_widths(blank)


def test_a_long_list_is_paged_and_searchable(blank, node, api):
    for number in range(210):
        api("POST", "users", {"user": f"user-{number:03}"})
    sign_in(blank, node.origin, node.keys["carol"], "admin/users")
    expect(blank.locator("tbody tr")).to_have_count(200)
    blank.get_by_label("Find a user").fill("USER-209")
    expect(blank.locator("tbody tr")).to_have_count(1)
    blank.get_by_label("Find a user").fill("")
    button(blank, "Show more").click()
    expect(row(blank, "user-209")).to_be_visible()


def test_the_password_and_keys_of_another_user(blank, node, api):
    api("POST", "users", {"user": "dana@example.org"})
    credentials = json.dumps({"user": "dana@example.org", "password": "correct horse battery"}).encode()
    sign_in(blank, node.origin, node.keys["carol"], "admin/users")
    button(row(blank, "dana"), "Credentials").click()
    button(blank, "Set password").click()
    dialog(blank).get_by_label("New password").fill("short")
    button(dialog(blank), "Save").click()
    expect(dialog(blank).get_by_role("alert")).to_be_visible()
    dialog(blank).get_by_label("New password").fill("correct horse battery")
    submit(blank, "Save")
    expect(dialog(blank)).to_contain_text("A password is set")
    assert node.client(None).request("POST", "/v1/login", credentials).status < 300
    button(blank, "Remove password").click()
    submit(blank, "Remove")
    expect(dialog(blank)).to_contain_text("No password is set")
    assert node.client(None).request("POST", "/v1/login", credentials).status == 401

    button(blank, "New API key").click()
    dialog(blank).get_by_label("Label").fill("<b>laptop</b>")
    dialog(blank).get_by_label("Access level").select_option("read")
    dialog(blank).get_by_label("Folder").fill("/photos")
    dialog(blank).get_by_label("Expires").select_option(label="in 30 days")
    button(dialog(blank), "Create").click()
    button(blank, "Use it anyway").click()
    key = dialog(blank).get_by_label("API key", exact=True).input_value()
    blank.keyboard.press("Escape")
    found = me(node, key).json()
    assert (found["user"], found["level"], found["path"]) == ("dana@example.org", "read", "/photos")
    expect(row(dialog(blank), "<b>laptop</b>").locator("[data-label=Expires]")).not_to_contain_text("Never")
    assert_accessible_at_both_widths(blank)
    button(row(dialog(blank), "<b>laptop</b>"), "Revoke").click()
    submit(blank, "Revoke")
    expect(row(blank, "laptop")).to_have_count(0)
    assert me(node, key).status == 401

    button(blank, "New S3 key").click()
    submit(blank, "Create")
    (s3_key,) = [each for each in api("GET", "keys?user=dana@example.org")["keys"] if each["access_key_id"]]
    expect(blank.get_by_label("Access key ID")).to_have_value(s3_key["access_key_id"])


def test_groups(blank, node, api):
    sign_in(blank, node.origin, node.keys["carol"], "admin/groups")
    button(blank, "Create group").click()
    dialog(blank).get_by_label("Name").fill("family")
    dialog(blank).get_by_label("Members").fill("alice, nobody")
    button(dialog(blank), "Create").click()
    expect(dialog(blank).get_by_role("alert")).to_contain_text("nobody")
    dialog(blank).get_by_label("Members").fill("alice, carol")
    submit(blank, "Create")
    expect(row(blank, "family")).to_contain_text("alice, carol")
    assert_accessible_at_both_widths(blank)

    button(blank, "Create group").click()
    dialog(blank).get_by_label("Name").fill("family")
    dialog(blank).get_by_label("Members").fill("bob")
    button(dialog(blank), "Create").click()
    expect(dialog(blank).get_by_role("alert")).to_have_text("The group family already exists.")
    blank.keyboard.press("Escape")
    assert api("GET", "users/bob")["groups"] == []

    button(row(blank, "family"), "Members").click()
    expect(dialog(blank).get_by_label("New members")).to_be_focused()
    blank.keyboard.type("bob\n")
    expect(row(dialog(blank), "bob")).to_be_visible()
    assert_accessible_at_both_widths(blank)
    button(row(dialog(blank), "alice"), "Remove").click()
    submit(blank, "Remove")
    expect(row(dialog(blank), "alice")).to_have_count(0)
    submit(blank, "Close")
    expect(row(blank, "family")).to_contain_text("bob, carol")
    assert api("GET", "groups")["groups"] == [{"group": "family", "members": ["bob", "carol"]}]

    button(row(blank, "family"), "Delete").click()
    submit(blank, "Delete")
    expect(blank.get_by_text("No groups.")).to_be_visible()
    tab(blank, "Users").click()
    expect(row(blank, "bob")).not_to_contain_text("family")


def test_the_restriction_of_new_users_is_preselected(blank, node):
    sign_in(blank, node.origin, node.keys["carol"], "admin/users")
    for name, click in (("dana", None), ("erin", "Restricted"), ("fred", "Administrator")):
        button(blank, "Add user").click()
        expect(dialog(blank).get_by_label("Restricted")).to_be_checked()
        dialog(blank).get_by_label("User name").fill(name)
        dialog(blank).get_by_label("Signs in with").select_option("key")
        if click:
            dialog(blank).get_by_label(click).click()
        submit(blank, "Add")
        assert me(node, dialog(blank).get_by_label("API key", exact=True).input_value()).json()[
            "is_restricted"
        ] == (not click)
        submit(blank, "Done")
