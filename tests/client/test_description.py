"""The client against the OpenAPI description: it sends valid requests, and reads every response that is allowed."""

import json
import re
from datetime import UTC, datetime
from urllib.parse import parse_qsl

import pytest
from jsonschema import Draft202012Validator

from callfs.client import Client
from callfs.web.rest.openapi import document
from tests.support.route_table import described_routes

DESCRIPTION = document(described_routes(), "")
TIME = datetime(2026, 1, 31, tzinfo=UTC)

CALLS = {
    "whoami": lambda client: client.whoami(),
    "users": lambda client: client.users(),
    "me": lambda client: client.me(),
    "accounts": lambda client: client.accounts(),
    "add_user": lambda client: client.add_user("bob", quota={"bytes": 1, "files": None}),
    "set_user": lambda client: client.set_user("bob", disabled=True),
    "rotate_user": lambda client: client.rotate_user("bob", now=True),
    "groups": lambda client: client.groups(),
    "create_key": lambda client: client.create_key(),
    "keys": lambda client: client.keys("bob"),
    "login_of": lambda client: client.login_of("bob"),
    "invite": lambda client: client.invite("bob", expiry_seconds=60),
    "sessions": lambda client: client.sessions("bob"),
    "list": lambda client: list(client.list("/d", recursive=True, details=True)),
    "sync_state": lambda client: client.sync_state("/d") or True,
    "find": lambda client: list(
        client.find("/d", words="a b", name="*.jpg", ignore_accents=True, min_size=1, modified_after=TIME)
    ),
    "uploads": lambda client: client.uploads(all_users=True),
    "share": lambda client: client.share("/d", max_uses=0, password="secret", upload=True),
    "links": lambda client: client.links(all_users=True),
    "changes": lambda client: client.changes("/d", "cursor", wait_seconds=1, limit=1, rescan=True),
    "access": lambda client: client.access("/d", user="bob"),
    "set_grants": lambda client: client.set_grants("/d", {"user:bob": "read", "anyone": None}),
    "shared": lambda client: client.shared(),
    "history": lambda client: list(client.history("/d", recursive=True)),
    "restore": lambda client: client.restore("/d"),
    "purge": lambda client: client.purge("/d", recursive=True),
    "rollback": lambda client: client.rollback("/d", TIME, dry_run=True),
    "limited rollback": lambda client: client.rollback("/d", TIME, user="bob", key_id="1", trash_new=True),
    "device_activity": lambda client: client.device_activity("/d", TIME),
    "policy": lambda client: client.policy("/d"),
    "set_policy": lambda client: client.set_policy("/d", storage={"survive": 1}, history={"keep": None}),
    "preview_policy": lambda client: client.preview_policy("/d", quota={"files": 1}),
    "usage": lambda client: client.usage("/d", history=False),
    "user_usage": lambda client: client.user_usage("bob"),
    "usage_by_user": lambda client: client.usage_by_user(),
    "add_webhook": lambda client: client.add_webhook("https://receiver.example/"),
    "webhooks": lambda client: client.webhooks(),
    "test_webhook": lambda client: client.test_webhook("id"),
    "skip_webhook_message": lambda client: client.skip_webhook_message("id"),
}


def example(schema, is_full, wanted=()):
    """Return a valid value, with all optional fields or with as few fields and as many nulls as possible."""
    if "$ref" in schema:
        return example(DESCRIPTION["components"]["schemas"][schema["$ref"].rpartition("/")[2]], is_full, wanted)
    if options := schema.get("anyOf"):
        others = [each for each in options if each != {"type": "null"}]
        return example(others[0], is_full) if is_full or others == options else None
    if values := schema.get("enum") or schema.get("examples"):
        return values[0]
    if schema["type"] == "object":
        fields = schema.get("properties", {})
        names = fields.keys() - {"next_cursor"} if is_full else {*schema.get("required", ()), *wanted} & set(fields)
        return {name: example(fields[name], is_full) for name in names}
    if schema["type"] == "array":
        return [example(schema["items"], is_full)]
    text = TIME.isoformat() if schema.get("format") == "date-time" else "text"
    return {"string": text, "integer": 1, "number": 1.5, "boolean": False}[schema["type"]]


def operation_of(method, path):
    for pattern, operations in DESCRIPTION["paths"].items():
        if re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", pattern), path) and method.lower() in operations:
            return operations[method.lower()]
    raise AssertionError(f"{method} {path} is not described")


@pytest.mark.parametrize("is_full", [False, True], ids=["minimal", "full"])
@pytest.mark.parametrize("name", CALLS)
def test_call(name, is_full, monkeypatch):
    def respond(_, request):
        path, _, query = request.target.partition("?")
        operation, parameters = operation_of(request.method, path), dict(parse_qsl(query))
        assert set(parameters) <= {each["name"] for each in operation.get("parameters", ())}
        if body := b"".join(request.body):
            schema = operation["requestBody"]["content"]["application/json"]["schema"]
            Draft202012Validator(schema | {"components": DESCRIPTION["components"]}).validate(json.loads(body))
        success = next(iter(operation["responses"].values()))
        wanted = ["estimate"] if "dry_run" in parameters else []
        return example(success["content"]["application/json"]["schema"], is_full, wanted)

    monkeypatch.setattr(Client, "_json", respond)
    with Client("http://files.example", "key") as client:
        assert CALLS[name](client)
