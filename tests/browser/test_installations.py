"""The web UI of real installations: a server after ``callfs setup``, and a cluster with a bucket."""

import os
import re
import shlex
import shutil

import pytest
from playwright.sync_api import expect

from tests.browser.samples import picture
from tests.browser.test_admin_accounts import submit
from tests.browser.test_admin_health import assert_accessible_at_both_widths, row, tab
from tests.browser.test_signing_in import enter_password
from tests.manual.conftest import server  # noqa: F401
from tests.support import home_server
from tests.support.browser import QUIET, button, dialog, entry, sign_in, window
from tests.support.cluster import instance_of
from tests.support.raftcluster import running_raft_cluster
from tests.support.tiering import bucket_settings, objects
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(300)


@pytest.fixture
def local_browser(browser, server, tmp_path):  # noqa: F811
    """A browser in the network of the test machine, in which only its name resolves."""
    command = shlex.join([*server.network.wrapper, shutil.which("chromium-headless-shell")])
    (program := tmp_path / "chromium").write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    program.chmod(0o755)
    arguments = [*QUIET, "--no-proxy-server", "--host-resolver-rules=MAP files.example.org 127.0.0.1"]
    with browser.browser_type.launch(executable_path=program, args=arguments) as running:
        yield running


def test_a_server_after_the_setup(local_browser):
    with window(local_browser) as console, window(local_browser) as page:
        console.goto(f"{home_server.URL}/#admin/users")
        enter_password(console, "admin", home_server.PASSWORD)
        button(console, "Add user").click()
        dialog(console).get_by_label("User name").fill("dana")
        button(dialog(console), "Add").click()
        console.get_by_label("Your password").fill(home_server.PASSWORD)
        button(console, "Confirm").click()
        link = console.get_by_label("Invitation link").input_value()
        assert link.startswith(f"{home_server.URL}/#invitation")
        submit(console, "Done")

        page.goto(link)
        for label in ("New password", "Repeat it"):
            page.get_by_label(label).fill("her own password")
        page.keyboard.press("Enter")
        expect(page.get_by_text("This folder is empty")).to_be_visible()
        assert [(each["secure"], each["httpOnly"]) for each in page.context.cookies()] == [(True, True)]
        file = {"name": "a.png", "mimeType": "image/png", "buffer": picture(60, 40)}
        page.locator("input[type=file]").first.set_input_files(file)
        entry(page, "a.png").dblclick()
        expect(dialog(page).locator("img").last).to_have_js_property("naturalWidth", 60)
        page.keyboard.press("Escape")

        page.goto(f"{home_server.URL}/#devices")
        button(page, "Connect a device").click()
        expect(dialog(page).get_by_label("Device name")).to_be_visible()
        expect(dialog(page).locator(".warning")).to_have_count(0)
        dialog(page).get_by_label("Device name").fill("phone")
        button(dialog(page), "Connect").click()
        page.get_by_label("Your password").fill("her own password")
        button(page, "Confirm").click()
        expect(page.get_by_label("Login command")).to_have_value(re.compile(f" {re.escape(home_server.URL)}$"))
        expect(dialog(page)).to_contain_text("Can edit in /home/dana")

        tab(console, "Health").click()
        expect(console.get_by_role("status")).to_contain_text("Checked by")
        assert_accessible_at_both_widths(console)
        tab(console, "Nodes").click()
        expect(console.get_by_role("table").get_by_text("Up", exact=True)).to_be_visible()


@pytest.mark.moto
def test_a_cluster_with_a_bucket(blank, tmp_path):
    with running_raft_cluster(tmp_path, settings={"server": {"workers": 1}, **bucket_settings()}) as cluster:
        asked, stopped = cluster.followers()
        admin = asked.client("carol")
        admin.stored("/archive/file", os.urandom(200_000))
        sign_in(blank, asked.origin, asked.keys["carol"], "admin/nodes")
        expect(blank.get_by_role("table").get_by_text("Up", exact=True)).to_have_count(3)
        expect(row(blank, instance_of(cluster.leader()))).to_contain_text("Leader")
        assert_accessible_at_both_widths(blank)

        tab(blank, "Policies").click()
        blank.get_by_role("link", name="archive/").click()
        expect(row(blank, "Zone failures")).to_contain_text("1/")
        button(blank, "Edit storage").click()
        dialog(blank).get_by_label("Move to S3 after").fill("1 s")
        button(dialog(blank), "Estimate…").click()
        expect(dialog(blank)).to_contain_text("Move to S3 after: 1 s")
        expect(dialog(blank)).to_contain_text("400 KB now")
        assert_accessible_at_both_widths(blank)
        button(blank, "Apply").click()
        expect(row(blank, "Move to S3 after")).to_contain_text("1 sThis folder")
        eventually(lambda: objects(asked), within_seconds=90, what="the move to the bucket")
        assert_accessible_at_both_widths(blank)

        eventually(lambda: admin.request("GET", "/v1/status").json()["verdict"] == "safe", within_seconds=60)
        tab(blank, "Health").click()
        expect(blank.get_by_role("status")).to_contain_text("Yes: your data is safe")
        stopped.kill()
        button(blank, "Check again").click()
        findings = blank.get_by_role("list", name="Findings")
        expect(findings).to_contain_text(f"Node {instance_of(stopped)} at")
        assert "callfs cluster remove" in findings.locator("code").all_inner_texts()
        expect(blank.get_by_role("status")).to_contain_text("Action is needed")
        assert_accessible_at_both_widths(blank)
        tab(blank, "Nodes").click()
        expect(row(blank, instance_of(stopped))).to_contain_text("Down")
