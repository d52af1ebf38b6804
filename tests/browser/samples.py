"""Content for the files in the browser tests."""

import io
import wave
from pathlib import Path

from PIL import Image, ImageDraw, ImageStat

MARKUP_NAME = "<img src=x onerror=alert(1)> & #1?.txt"
VIDEO = Path(__file__).with_name("colors.webm")
"""A canvas of 320 by 180 pixels that changes color, recorded as VP8 by Chromium's ``MediaRecorder``."""


def picture(width=2, height=3, format="PNG"):
    content = io.BytesIO()
    Image.new("RGB", (width, height), "teal").save(content, format)
    return content.getvalue()


def transparent():
    """Return a PNG with black and white text on nothing."""
    content, image = io.BytesIO(), Image.new("RGBA", (400, 300))
    for top, color in ((80, "black"), (170, "white")):
        ImageDraw.Draw(image).text((100, top), color, color, font_size=48)
    image.save(content, "PNG")
    return content.getvalue()


def brightness(element):
    """Return the mean brightness of an element on the screen, from 0 to 255."""
    return ImageStat.Stat(Image.open(io.BytesIO(element.screenshot())).convert("L")).mean[0]


def silence(seconds):
    output = io.BytesIO()
    with wave.open(output, "wb") as sound:
        sound.setparams((2, 2, 44_100, 0, "NONE", ""))
        sound.writeframes(bytes(4 * 44_100 * seconds))
    return output.getvalue()
