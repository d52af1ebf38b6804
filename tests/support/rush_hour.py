"""The worst hour of a small node: a gallery of large photos, sign-ins and slow transfers, all at once."""

import contextlib
import json
import random
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor

from PIL import Image

from tests.support.daemon import Daemon
from tests.support.images import decoded, heic, photo
from tests.support.slow_front_ends import DIRECTORY, FrontEnd, SlowHTTP1

SIGN_INS = 6
PHOTO_SIZE = (8000, 6000)
VIEWS = ("square", "1600")
_PASSWORD = "a long password"


def large_photos(size: tuple[int, int] = PHOTO_SIZE) -> dict[str, bytes]:
    """Return a JPEG photo, and HEIC photos with and without an embedded preview, by file name."""
    smooth = decoded(photo(size=(400, 300))).resize(size, Image.Resampling.BILINEAR)
    return {"a.jpg": photo(size=size), "preview.heic": heic(smooth, thumbnails=[320]), "plain.heic": heic(smooth)}


@contextlib.contextmanager
def rush_hour(
    node: Daemon,
    photos: Mapping[str, bytes],
    transfers: int,
    file_bytes: int,
    front_end: type[FrontEnd] = SlowHTTP1,
) -> Iterator[dict[tuple[str, str], int]]:
    """
    View photos and sign in during slow transfers. Everything except a thumbnail must succeed.

    Yield the status of each thumbnail by file name and size, while the transfers are still stalled.

    :param transfers: the number of transfers, half of which are uploads.
    """

    def request(method: str, target: str, body: bytes | None = None, user: str | None = "alice") -> int:
        with contextlib.closing(node.client(user, timeout_seconds=120)) as client:
            return client.request(method, target, body).status

    content = random.Random(0).randbytes(file_bytes)
    assert request("POST", f"/v1/files{DIRECTORY}/") == 201
    assert request("PUT", f"/v1/files{DIRECTORY}/large", content) == 201
    for name, data in photos.items():
        assert request("PUT", f"/v1/files/{name}", data) == 201
    assert request("PUT", "/v1/users/alice/password", json.dumps({"password": _PASSWORD}).encode()) == 204
    credentials = json.dumps({"user": "alice", "password": _PASSWORD}).encode()
    with front_end(node) as slow, ThreadPoolExecutor(2 * SIGN_INS) as browsers:
        for number in range(transfers // 2):
            slow.upload(slow.upload_target(f"slow-{number}"), content)
        slow.wait_until_stalled()  # an upload that had to wait for a download's memory would never get that far
        for _ in range(transfers // 2):
            slow.download(slow.download_target("large"), content)
        slow.wait_until_stalled()
        views = {
            (name, size): browsers.submit(request, "GET", f"/v1/files/{name}?thumbnail={size}")
            for name in photos
            for size in VIEWS
        }
        sign_ins = [browsers.submit(request, "POST", "/v1/login", credentials, None) for _ in range(SIGN_INS)]
        assert [each.result() for each in sign_ins] == [201] * SIGN_INS
        # Windows and larger buffers can fill the slow user's share. A further transfer of that user then waits.
        user = "alice" if front_end is SlowHTTP1 else "bob"
        assert request("PUT", "/v1/files/fast", content, user) == 201
        yield {view: status.result() for view, status in views.items()}
