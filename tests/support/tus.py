"""Speaks tus 1.0, the protocol of uploads that can be resumed, over the tests' own client."""

from base64 import b64encode
from collections.abc import Mapping

from tests.support.http import Answer, Body, Client
from tests.support.waiting import eventually

UPLOADS = "/v1/uploads"
VERSION = {"Tus-Resumable": "1.0.0"}
BYTES = {"Content-Type": "application/offset+octet-stream"}


def said(fields: Mapping[str, str]) -> str:
    """The value of ``Upload-Metadata``."""
    return ",".join(f"{name} {b64encode(value.encode()).decode()}" for name, value in fields.items())


def create(
    client: Client, length: int | None, headers: Mapping[str, str] | None = None, body: Body = b"", **fields: str
) -> Answer:
    """Ask for a new upload; ``None``: its length comes later."""
    announced = {"Upload-Defer-Length": "1"} if length is None else {"Upload-Length": str(length)}
    given = {**VERSION, **announced, "Upload-Metadata": said(fields), **(headers or {})}
    return client.request("POST", UPLOADS, body, given | (BYTES if body else {}))


def begun(client: Client, length: int | None, headers: Mapping[str, str] | None = None, **fields: str) -> str:
    """The URL of a new upload."""
    answer = create(client, length, headers, **fields)
    assert answer.status == 201, answer.body
    return answer["Location"]


def add(
    client: Client,
    url: str,
    offset: int,
    data: Body,
    headers: Mapping[str, str] | None = None,
    method: str = "PATCH",
) -> Answer:
    """Send some of an upload."""
    return client.request(method, url, data, {**VERSION, **BYTES, "Upload-Offset": str(offset), **(headers or {})})


def look(client: Client, url: str) -> Answer:
    """Ask how far an upload is."""
    return client.request("HEAD", url, None, VERSION)


def offset_of(client: Client, url: str) -> int:
    """How far an upload is; "later" is asked again, as clients do."""

    def known() -> Answer | None:
        answer = look(client, url)
        return None if answer.status == 423 else answer

    answer = eventually(known, within_seconds=30, what="an answer other than 423")
    assert answer is not None
    assert answer.status == 200, answer
    return int(answer["Upload-Offset"])
