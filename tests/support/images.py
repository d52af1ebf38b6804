"""Generates images for tests and benchmarks."""

import io
import random
from pathlib import Path

import pillow_heif
from PIL import Image, ImageDraw, ImageFilter

HEIC = (Path(__file__).parents[1] / "data" / "pictures" / "portrait.heic").read_bytes()
"""
A picture of 64 by 128 pixels in Display P3: (200, 100, 50) above (0, 0, 255). As from an iPhone, it is stored on
its side, and both the container and the EXIF data say so. It was made with pillow-heif.
"""


def encoded(image, kind="JPEG", **options):
    output = io.BytesIO()
    image.save(output, kind, **options)
    return output.getvalue()


def heic(image, **options):
    """Return an image as HEIC. The option ``thumbnails`` lists the longer sides of its embedded previews."""
    output = io.BytesIO()
    pillow_heif.from_pillow(image).save(output, enc_params={"preset": "ultrafast"}, **options)
    return output.getvalue()


def decoded(data):
    return Image.open(io.BytesIO(data))


def plain(size=(800, 600), color="red", kind="JPEG"):
    """Return an encoded image of one color."""
    return encoded(Image.new("RGB", size, color), kind)


def photo(seed=0, size=(4000, 3000)):
    """Return a JPEG image with shapes and sensor noise, which is about as large as a camera's."""
    numbers = random.Random(seed)
    scene = Image.new("RGB", (400, 300), tuple(numbers.randbytes(3)))
    for _ in range(30):
        x, y = numbers.randrange(400), numbers.randrange(300)
        ImageDraw.Draw(scene).circle((x, y), numbers.randrange(10, 80), tuple(numbers.randbytes(3)))
    noise = Image.frombytes("L", size, numbers.randbytes(size[0] * size[1])).convert("RGB")
    return encoded(Image.blend(scene.filter(ImageFilter.GaussianBlur(2)).resize(size), noise, 0.08), quality=90)
