"""A guest who sends a file through an upload link, over a connection that fails, as the link's page does."""

from random import Random

from tests.support import tus
from tests.support.waiting import eventually


def send(office, creator, url, data):
    """Send a file in one request or in chunks. The day's checks then find a missing, damaged or second file."""
    random = Random(
        f"{office.group} {url.rpartition('/')[2]}"
    )  # the choice of the day's steps does not depend on it
    if random.random() < 0.2:
        office.http(None, "PUT", url, data)
        return
    url += "?rename=true"  # so that a second write would succeed
    upload = office.http(None, "PATCH", url, b"", {"Upload-Length": str(len(data))}).json()["upload"]
    url += f"&upload={upload}"
    offset = 0
    while offset < len(data):
        chunk = data[offset : offset + random.randint(len(data) // 4, len(data) // 2)]
        headers = {**tus.BYTES, "Upload-Offset": str(offset)}
        cut(office, url, headers, chunk, random.choice([0, random.randrange(len(chunk) + 1), len(chunk)]))
        repeated = when_free(office, url, chunk, headers)
        assert repeated.status in (200, 409), "rule 5: a repeated chunk is refused"
        if offset + len(chunk) == len(data) and random.random() < 0.7:
            cut(office, url, {}, b"", 0)
        reached = when_free(office, url).json()["offset"]
        assert offset < reached <= offset + len(chunk), (
            "rule 5: the upload has bytes that were not sent, or lacks some"
        )
        offset = reached
    results = [when_free(office, url).json()["file"] for _ in range(2)]
    assert results[0] == results[1], "rule 5: a repeated last request has another result"
    assert results[0]["size"] == len(data), "rule 5: the stored file has another size"
    eventually(lambda: upload not in office.get(creator, tus.UPLOADS).body.decode(), what="the chunks' removal")


def cut(office, url, headers, body, size):
    """Send a request with the first bytes of its body, and end the connection. Any response is lost."""
    office.events.append(f"guest: PATCH {url} {headers}, cut after {size} of {len(body)} bytes")
    with office.clients[None].connect() as wire:
        wire.send_request("PATCH", url, {**headers, "Content-Length": str(len(body))})
        wire.send(body[:size])
        wire.half_close()
        wire.read_to_end()


def when_free(office, url, body=b"", headers=None):
    """Send a request again for as long as an earlier one holds the upload."""

    def attempt():
        answer = office.http(None, "PATCH", url, body, headers, check=False)
        return None if answer.status == 423 else answer

    return eventually(attempt, what="the end of the earlier request")
