"""
Takes the screenshots for the README and the manual: ``python -m tests.browser.screenshot FILE``.

The picture of the file manager goes to ``FILE``, and the smaller ones next to it.
"""

import colorsys
import io
import math
import random
import sys
import tempfile
from contextlib import closing, contextmanager
from pathlib import Path

from PIL import Image, ImageDraw, ImageOps

from callfs.client import Client
from tests.support.browser import PHONE, button, chromium, dialog, entry, select, sign_in, wait_for, window
from tests.support.daemon import Daemon
from tests.support.pdfs import pdf

ALBUM = "/Family/Summer holiday"
_SIZE = (1500, 1000)
_PHOTOS = 13
_TICKETS = "BT /F 70 Tf 60 600 Td (Train tickets) Tj /F 40 Tf 0 -90 Td (Munich - Bolzano) Tj ET 60 440 480 8 re f"
_WIDTH = 1360
_LOADED_IMAGES = "[...document.querySelectorAll('.thumbnail img')].filter((each) => !each.hidden).length"


def _color(hue, lightness, saturation):
    return tuple(round(255 * part) for part in colorsys.hls_to_rgb(hue % 1, lightness, saturation))


def landscape(seed):
    """Draw a JPEG of a sky, a sun and hills."""
    generator = random.Random(seed)
    width, height = _SIZE
    sky, ground = generator.choice((0.56, 0.6, 0.68, 0.53)), generator.choice((0.3, 0.42, 0.55, 0.62, 0.08))
    horizon = _color(generator.choice((0.07, 0.11, 0.52, 0.98)), 0.8, 0.85)
    image = ImageOps.colorize(
        Image.linear_gradient("L").resize(_SIZE), _color(sky, 0.5, 0.6), horizon, whitepoint=140
    )
    draw = ImageDraw.Draw(image)
    x, y = generator.randint(400, 1100), generator.randint(200, 400)
    draw.ellipse((x - 70, y - 70, x + 70, y + 70), fill=(255, 246, 215))
    for layer in range(4):
        waves = [(generator.uniform(90, 260) / n, generator.uniform(0, 6), 55 / n**1.3) for n in (1, 2, 5)]
        ridge = [
            (x, 500 + 125 * layer + sum(size * math.sin(x / length + shift) for length, shift, size in waves))
            for x in range(0, width + 1, 5)
        ]
        draw.polygon([*ridge, (width, height), (0, height)], fill=_color(ground, 0.55 - 0.12 * layer, 0.3))
    content = io.BytesIO()
    image.save(content, "JPEG", quality=95)
    return content.getvalue()


def fill_album(client):
    client.mkdir(f"{ALBUM}/Videos")
    client.write(f"{ALBUM}/Packing list.md", b"# Packing list\n\n- Boots\n- Map\n", content_type="text/markdown")
    for number in range(_PHOTOS):
        path = f"{ALBUM}/IMG_{2041 + number}.jpg"
        client.write(path, landscape(number), content_type="image/jpeg", tags={"place": "Dolomites"})
    client.write(f"{ALBUM}/Budget.xlsx", bytes(18_000))
    client.write(f"{ALBUM}/Booking.pdf", pdf(_TICKETS), content_type="application/pdf")
    client.set_grants("/Family", {"user:bob": "write", "user:dana": "write"})


def show_album(page):
    button(page, "Grid view").click()
    select(page, "IMG_2043.jpg")
    button(page, "Details").click()
    page.wait_for_selector("#details >> text=Other users")
    wait_for(page, lambda: page.evaluate(_LOADED_IMAGES) == _PHOTOS + 2)
    page.mouse.move(0, 0)


def show_viewer(page):
    entry(page, "IMG_2043.jpg").click()
    wait_for(page, lambda: page.evaluate("document.querySelector('#viewer img')?.naturalWidth"))
    page.mouse.move(0, 0)


def show_share_dialog(page):
    select(page, "Family")
    button(page, "Share").click()
    page.wait_for_selector("text=Other users")


def show_gallery(page, client):
    page.goto(client.share(ALBUM, seconds=7 * 86400, max_uses=0).url, wait_until="networkidle")


def show_trash(page, client):
    client.remove(f"{ALBUM}/Videos")
    client.remove(f"{ALBUM}/Packing list.md")
    page.click("#trash")
    page.wait_for_selector("text=Packing list.md")
    page.mouse.move(0, 0)


def take_screenshots(browser, daemon, target):
    @contextmanager
    def signed_in(user, fragment, height, width=_WIDTH, **options):
        with window(browser, viewport={"width": width, "height": height}, **options) as page:
            sign_in(page, daemon.origin, keys[user], fragment)
            # The focus ring of the list shows only because the sign-in used the keyboard.
            page.wait_for_selector("main h1", state="attached")
            page.evaluate("document.activeElement.blur()")
            yield page

    with Client(daemon.origin, daemon.keys["alice"]) as alice, Client(daemon.origin, daemon.keys["carol"]) as admin:
        admin.set_policy("/", history={"keep": 7 * 86400})
        dana = admin.add_user("dana", restricted=True, quota={"bytes": 50 * 10**9}, display_name="Dana Müller")
        keys = daemon.keys | {"dana": dana.key}
        admin.create_share("/Recipes", {"user:dana": "read"})
        fill_album(alice)
        with signed_in("dana", ALBUM, 760) as page:
            show_album(page)
            page.screenshot(path=target)
        with signed_in("dana", ALBUM, 600, 900) as page:
            show_viewer(page)
            page.screenshot(path=target.with_name("viewer.png"))
        with signed_in("dana", ALBUM, **PHONE, device_scale_factor=1.5) as page:
            wait_for(page, lambda: page.evaluate(_LOADED_IMAGES) >= 9)
            page.screenshot(path=target.with_name("phone.png"))
        with signed_in("alice", "/", 1000) as page:
            show_share_dialog(page)
            dialog(page).screenshot(path=target.with_name("share.png"))
        with signed_in("alice", "/", 480) as page:
            show_trash(page, alice)
            page.screenshot(path=target.with_name("trash.png"))
        with window(browser, viewport={"width": 900, "height": 560}) as page:
            show_gallery(page, alice)
            page.screenshot(path=target.with_name("gallery.png"))
        with signed_in("carol", "admin/users", 540) as page:
            page.wait_for_selector("text=dana")
            page.screenshot(path=target.with_name("admin.png"))


if __name__ == "__main__":
    with (
        chromium(is_complete=True) as running,
        tempfile.TemporaryDirectory() as directory,
        closing(Daemon(Path(directory))) as node,
    ):
        take_screenshots(running, node.start(), Path(sys.argv[1]))
