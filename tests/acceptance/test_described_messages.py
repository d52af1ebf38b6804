"""Real responses and webhook messages have the headers, codes and fields that the OpenAPI description declares."""

import json
import time
from contextlib import closing

import jwt
import pytest
from jsonschema import validate

from callfs.web.messages import Policy
from callfs.web.server.http.headers import static_fields
from tests.acceptance.conftest import ROOMY_LIMITS
from tests.acceptance.test_openapi import operations, resolve
from tests.support.feed import LOOPBACK, Receiver
from tests.support.images import plain
from tests.support.tus import VERSION, said

GENERAL = {
    *("cache-control", "connection", "content-length", "content-type", "date", "transfer-encoding", "vary"),
    *(name.lower() for policy in Policy for name, _ in static_fields(policy, "")),
}
"""The headers for the transport, caches and browsers, which need no declaration."""


class Api:
    """A client that calls operations by ID, and checks each response against the description."""

    def __init__(self, client):
        self.client = client
        self.document = client.request("GET", "/v1/openapi.json").json()
        self.operations = {each[2]["operationId"]: each for each in operations(self.document)}
        for schema in self.document["components"]["schemas"].values():
            schema.setdefault("additionalProperties", False)

    def check_json(self, value, message):
        schema = message["content"]["application/json"]["schema"]
        validate(value, schema | {"components": self.document["components"]})

    def __call__(self, name, status, body=None, headers=None, **captures):
        path, method, operation = self.operations[name]
        body = json.dumps(body).encode() if isinstance(body, dict) else body
        answer = self.client.request(method.upper(), path.format(**captures), body, headers)
        assert answer.status == status, answer.body
        described = resolve(self.document, operation["responses"][str(status)])
        declared = {name.lower(): resolve(self.document, each) for name, each in described["headers"].items()}
        assert {header.lower() for header, _ in answer.headers} - GENERAL <= declared.keys()
        for header, each in declared.items():
            if (value := answer.get(header)) is not None:
                validate(value if each["schema"]["type"] == "string" else json.loads(value), each["schema"])
        assert bool(answer.body) == ("content" in described)
        if answer.body and answer["Content-Type"] == "application/json":
            self.check_json(answer.json(), described)
        if answer.body and status >= 400:
            assert answer.code in described["description"]
            assert answer.code in self.document["components"]["schemas"]["ErrorCode"]["enum"]
        return answer


@pytest.fixture
def api(start_daemon):
    settings = {**LOOPBACK, "limits": ROOMY_LIMITS, "auth": {"key_secret": "a secret for the keys of this test"}}
    return Api(start_daemon(settings).client("carol"))


def test_files(api):
    api("createFile", 201, b"", path="d/")
    api("changePolicy", 200, {"history": {"keep": 600}}, path="d")
    api("changeGrants", 200, {"grants": {"anyone": "read"}}, path="d")
    options = {"X-CallFS-Tags": "a=b", "Content-Language": "en", "X-CallFS-Set-MTime": "2020-01-01T00:00:00Z"}
    api("putFile", 201, plain(), options, path="d/f")
    for name in ("readFile", "readPublic"):
        etag = api(name, 200, path="d/f?download=true")["ETag"]
        api(name, 200, path="d/f?thumbnail=160&fit=square&format=webp")
        api(name, 200, path="d?archive=zip")
        api(name, 206, headers={"Range": "bytes=0-1"}, path="d/f")
        api(name, 304, headers={"If-None-Match": etag}, path="d/f")
        api(name, 416, headers={"Range": "bytes=99999999-"}, path="d/f")
    for name in ("readFile", "headFile", "listDirectory", "headDirectory", "search", "listRecent"):
        api(name, 200, path="d")
        api(name, 404, path="missing")
    api("changeFile", 200, {"name": "g"}, path="d/f")
    api("deleteFile", 409, path="d")
    version = api("deleteFile", 204, path="d/g")["X-CallFS-Version"]
    api("readHistory", 200, path=f"d/g?version={version}")
    api("restore", 200, {}, path="d/g")
    api("startCopy", 202, {"directory": "/", "entries": [{"source": "/d", "name": "e"}]})
    api("whoami", 401, headers={"Authorization": "Bearer wrong"})
    api("beginSession", 204)


def test_links_and_uploads(api):
    headers = {**VERSION, "Upload-Length": "1", "Upload-Metadata": said({"path": "/d/f"})}
    upload = api("beginUpload", 201, b"", headers)["Location"].rpartition("/")[2]
    api("headUpload", 200, id=upload)
    api("listUploads", 200)
    api("addToUpload", 204, b"x", {"Upload-Offset": "0", "Content-Type": "application/octet-stream"}, id=upload)

    def link(**terms):
        return api("generateLink", 201, {"expiry_seconds": 60, **terms}).json()["token"]

    token = link(path="/d/f")
    api("redeemLink", 200, token=token)
    api("redeemLink", 410, token=token)
    api("unlockBelowLink", 200, b"password=p", token=link(path="/d", kind="download", password="p"), path="f")
    api("uploadByLink", 201, b"x", token=link(path="/d", kind="upload"), path="g")
    api("uploadChunkByLink", 400, b"x", token=link(path="/d", kind="upload"), path="h")


def test_tokens(api):
    key = api("createKey", 201, {"signing": True}).json()
    api.client.key = key["key"]
    claims = {"path": "/d/", "ops": ["create", "replace"], "max_size": 1, "exp": int(time.time()) + 600}
    token = api("createToken", 200, claims).json()["token"]
    api.client.key = None
    for name, statuses in (("putFileWithToken", (201, 200)), ("createFileWithToken", (201, 409))):
        for status in statuses:
            api(name, status, b"x", token=token, path=f"d/{name}")
        api(name, 403, b"x", token=token, path="other")
    api.client.key = jwt.encode(claims | {"exp": int(time.time()) - 1}, key["key"], headers={"kid": key["id"]})
    assert api("readFile", 401, path="d/f").code == "TOKEN_EXPIRED"


def test_webhook_messages(api):
    with closing(Receiver()) as receiver:
        api("testWebhook", 200, id=api("addWebhook", 201, {"url": receiver.url}).json()["id"])
        for content in (b"one", b"two"):
            api.client.put("/d/f", content)
        api.client.patch("/d/f", mode="0600")
        api.client.patch("/d/f", name="g")
        api.client.delete("/d/g")
        receiver.wait_for("deleted /d/g")
    kinds = set()
    for request in receiver.requests:
        message = json.loads(request.body)
        kinds.add(message["type"])
        operation = api.document["webhooks"]["notice" if message["type"] == "test" else "change"]["post"]
        api.check_json(message, operation["requestBody"])
        sent = {name for name in request.headers if name.startswith("webhook-")}
        assert sent == {each["name"] for each in operation["parameters"]}
    assert kinds == {"test", "created", "modified", "attributes", "moved", "deleted"}
