"""Many pictures in a page of another origin, at the default limits."""

import json

import pytest

from tests.browser.test_other_origin import application  # noqa: F401
from tests.support.images import plain

LOAD = """urls => Promise.all(urls.map(src => new Promise(resolve => {
  const image = document.body.appendChild(new Image());
  image.onload = image.onerror = () => resolve(image.naturalWidth);
  image.src = src;
})))"""


@pytest.mark.parametrize("secure", [False, True], ids=["HTTP/1.1", "HTTP/2"])
def test_200_linked_pictures_and_their_new_thumbnails(application, start_daemon, secure):  # noqa: F811
    daemon = start_daemon({"server": {"workers": 3}}, secure=secure)
    alice, picture, urls = daemon.client(), plain((200, 180)), []
    for number in range(200):
        path = alice.stored(f"/album/{number}.jpg", picture, **{"Content-Type": "image/jpeg"})
        order = json.dumps({"path": path, "expiry_seconds": 600, "max_uses": 0}).encode()
        urls.append(
            f"{daemon.origin}/download/{alice.request('POST', '/v1/links/generate', order).json()['token']}"
        )
    assert application.evaluate(LOAD, urls).count(200) == 200
    assert (
        application.evaluate(LOAD, [f"{url}?thumbnail=160&fit=square&format=webp" for url in urls]) == [160] * 200
    )
