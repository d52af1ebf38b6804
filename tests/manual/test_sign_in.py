"""The sections on passwords, invitations, sessions and single sign-on."""

from __future__ import annotations

import json

import pytest

from tests.support.manual import block

pytestmark = pytest.mark.full


def test_sign_in(machine):
    """These commands do not contact the provider."""
    machine.configure(block("users", "client_id:"))
    machine.run("systemctl start callfs; cd")
    machine.run(block("users", "callfs user passwd"))
    credentials = json.dumps({"user": "dana", "password": "correct horse battery"}).encode()
    assert machine.client(None).request("POST", "/v1/login", credentials).status == 201
    assert machine.run(block("users", "callfs user invite")).count("/#invitation?token=erin.") == 1
    machine.run("callfs user invite erin --expires 12h; callfs user invite erin --revoke")
    assert "dana has no second factor" in machine.run(block("users", "callfs user second-factor"))
    assert "DEVICE" in machine.run(block("users", "callfs user sessions"))
    assert "https://id.example.org/realms/staff  248289761001" in machine.run(block("users", "user identity"))
    machine.use_key(machine.run("callfs user add lee --admin").strip())
    machine.run('echo "$KEY" | callfs login "$BASE"')
    machine.run(block("users", "callfs grant"))
