"""Content for the files in the browser tests."""

import io
import wave
from pathlib import Path

from PIL import Image

MARKUP_NAME = "<img src=x onerror=alert(1)> & #1?.txt"
VIDEO = Path(__file__).with_name("colors.webm")
"""A canvas of 320 by 180 pixels that changes color, recorded as VP8 by Chromium's ``MediaRecorder``."""


def picture(width=2, height=3, format="PNG"):
    content = io.BytesIO()
    Image.new("RGB", (width, height), "teal").save(content, format)
    return content.getvalue()


def silence(seconds):
    output = io.BytesIO()
    with wave.open(output, "wb") as sound:
        sound.setparams((2, 2, 44_100, 0, "NONE", ""))
        sound.writeframes(bytes(4 * 44_100 * seconds))
    return output.getvalue()
