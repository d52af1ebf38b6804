"""The sections on passwords, invitations, sessions and single sign-on."""

import json

import pytest

from tests.support.manual import block

pytestmark = pytest.mark.full


def test_sign_in(server):
    """These commands do not contact the provider."""
    server.configure(block("users", "client_id:"))
    server.run("systemctl reload callfs")
    server.wait_for("""grep -q '"event":"reloaded"' /var/log/callfs.log""")
    server.run(block("users", "callfs user passwd"))
    credentials = json.dumps({"user": "dana", "password": "correct horse battery"}).encode()
    assert server.client(None).request("POST", "/v1/login", credentials).status == 201
    assert server.run(block("users", "callfs user invite")).count("/#invitation?token=erin.") == 1
    server.run("callfs user invite erin --expires 12h; callfs user invite erin --revoke")
    assert "dana has no second factor" in server.run(block("users", "callfs user second-factor"))
    assert "DEVICE" in server.run(block("users", "callfs user sessions"))
    assert "https://id.example.org/realms/staff  248289761001" in server.run(block("users", "user identity"))
    server.run(block("users", "callfs grant"))
