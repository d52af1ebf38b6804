"""The root user: a name that is taken, guesses of the password, and sessions."""

import base64
import json
import signal
from contextlib import closing

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.support.daemon import Daemon, callfs
from tests.support.http import Client
from tests.support.s3_api import REGION, RawS3, error_of, s3_endpoint, s3_settings
from tests.support.waiting import eventually

PASSWORD, WRONG = "the-root-password-0123", "another-password-0123"
ABSENT = {"root_user": None, "root_password": None}
TUS = {"Tus-Resumable": "1.0.0"}


def root(user="app", password=PASSWORD):
    return {"root_user": user, "root_password": password}


@pytest.fixture
def node(tmp_path):
    with closing(Daemon(tmp_path, s3_settings({}))) as node:
        yield node


def restart(node, auth):
    node.kill()
    node.write_config({"auth": auth})
    return node.start()


def reload(node, auth):
    """Return the event that ends a reload."""

    def results():
        return [each for each in node.events() if each.get("event") in ("reloaded", "reload_failed")]

    before = len(results())
    node.write_config({"auth": auth})
    node.signal(signal.SIGHUP)
    return eventually(lambda: results()[before:], what="the reload")[0]


def status_of(node, key):
    with closing(Client(node.address, key)) as client:
        return client.request("GET", "/v1/users").status


def sign_in(node, user="app", password=PASSWORD):
    body = json.dumps({"user": user, "password": password}).encode()
    return node.client(None).request("POST", "/v1/login", body, {"Content-Type": "application/json"})


def test_the_name_of_a_stored_user(node):
    node.start()
    dora = Client(node.address, callfs("user", "add", "dora", "-c", str(node.config_path)).stdout.strip())
    metadata = "path " + base64.b64encode(b"/home/dora/a").decode()
    created = dora.request("POST", "/v1/uploads", b"", TUS | {"Upload-Length": "9", "Upload-Metadata": metadata})
    assert created.status == 201, created.body

    result = reload(node, root("dora"))
    assert (result["event"], "dora is a stored user" in str(result)) == ("reload_failed", True)
    assert status_of(node, PASSWORD) == 401
    node.kill()
    status, output = node.refuses_to_start()
    assert (status, "dora is a stored user" in output) == (1, True)

    restart(node, root())
    assert dora.twin().request("HEAD", created["Location"], None, TUS).status == 200


def test_the_name_of_a_user_in_the_file(node):
    node.start()
    for auth in (root("alice"), {"api_key_users": None}):  # the second both removes and promotes her
        result = reload(node, auth)
        assert (result["event"], "alice is not an administrator" in str(result)) == ("reload_failed", True)
    assert status_of(node, node.keys["alice"]) == 403
    node.kill()
    node.write_config({"auth": {"api_key_users": node.keys}})
    status, output = node.refuses_to_start()
    assert (status, "alice is not an administrator" in output) == (2, True)
    assert status_of(restart(node, {"admins": ["alice"]}), PASSWORD) == 200


@pytest.mark.parametrize("has_record", [False, True])
def test_a_start_without_the_root_user(node, has_record):
    assert reload(node.start(), root())["event"] == "reloaded"
    app = Client(node.address, PASSWORD)
    link = "/download/" + app.link(app.stored("/a"), 600).json()["token"]
    if has_record:
        assert callfs("key", "create", "--user", "app", "-c", str(node.config_path)).returncode == 0
    assert restart(node, root()).client(None).request("HEAD", link).status == 200
    assert restart(node, ABSENT).client(None).request("HEAD", link).status >= 400
    assert status_of(restart(node, root()), PASSWORD) == 200
    assert node.client(None).request("HEAD", link).status == 200
    restart(node, ABSENT)
    assert restart(node, root(password=WRONG)).client(None).request("HEAD", link).status >= 400


def attempts(node, password):
    """Return the status for each way to send a password, on new connections."""
    basic = {"Authorization": "Basic " + base64.b64encode(f"app:{password}".encode()).decode()}
    s3 = RawS3(node, ("app", password))
    answers = [
        Client(node.address, password).request("GET", "/v1/users"),
        node.client(None).request("HEAD", "/dav/", None, basic),
        s3("GET", "/"),
    ]
    return [each.status for each in answers]


def test_a_right_guess_looks_like_a_wrong_one(node):
    node.write_config({"limits": {"auth_failures": 1}})
    restart(node, root())
    assert status_of(node, WRONG) == 401
    assert attempts(node, PASSWORD) == attempts(node, WRONG)
    assert status_of(node, PASSWORD) == 429
    assert status_of(node, node.keys["carol"]) == 200


def test_a_signature_without_the_body_reveals_nothing(node):
    """The advice for curl's users would confirm the password."""
    node.write_config({"limits": {"auth_failures": 1}})
    restart(node, root())
    assert status_of(node, WRONG) == 401

    def put(password):
        url = f"{s3_endpoint(node)}/bucket/a"
        request = AWSRequest("PUT", url)
        SigV4Auth(Credentials("app", password), "s3", REGION).add_auth(request)
        return error_of(RawS3(node).send("PUT", "/bucket/a", b"content", dict(request.headers)))

    assert put(PASSWORD) == put(WRONG)


def test_an_application_is_not_locked_out(node):
    """One success is known to all processes."""
    node.write_config({"limits": {"auth_failures": 1}, "server": {"workers": 2}})
    restart(node, root())
    assert status_of(node, PASSWORD) == 200
    assert [status_of(node, WRONG) for _ in range(2)] == [401, 429]
    clients = [Client(node.address, PASSWORD) for _ in range(6)]  # open connections are spread over the processes
    assert [each.request("GET", "/v1/users").status for each in clients] == [200] * 6
    assert attempts(node, PASSWORD) == [200] * 3


def test_signing_in_is_no_failure(node):
    node.write_config({"limits": {"auth_failures": 2}})
    restart(node, root())
    assert [sign_in(node).status for _ in range(3)] == [201] * 3
    assert "sign_in_failed" not in node.log_text()
    assert sign_in(node, password="\ud800").status == 400
    assert sign_in(node, "carol").status == sign_in(node, password=WRONG).status == 401
    assert sign_in(node).status == 429


@pytest.mark.parametrize("change", [reload, restart])
@pytest.mark.parametrize("auth", [root("carol", WRONG), ABSENT], ids=["changed", "removed"])
def test_a_session_ends_with_the_password(node, change, auth):
    """This root user is also in the file, so the account outlasts the password."""
    node.write_config({"server": {"workers": 2 if change is reload else 1}})
    key = sign_in(restart(node, root("carol")), "carol").json()["key"]
    cookie = Client(node.address, key).request("POST", "/v1/session", b"")["Set-Cookie"].partition(";")[0]
    node.client().stored("/a")

    def statuses():
        return status_of(node, key), node.client(None).get("/a", headers={"Cookie": cookie}).status

    change(node, {"single_use_link_secret": ["a-new-link-secret-0123", node.link_secret]})
    assert statuses() == (200, 200)
    change(node, auth)
    assert statuses() == (401, 401)
    assert sign_in(node, "carol").status == 401
