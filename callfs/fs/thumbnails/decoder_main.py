"""
The program of a decoder process, which converts untrusted images to thumbnails. The server never imports it.

Standard input is a socket. Each message starts with little-endian 32-bit integers, the last of which is the length
of the data that follows. A request has the fields of the thumbnail's variant, 1 for a PDF or 0, and the file.
A reply has 1 and a JPEG image, 2 and a WebP image, 0 and the reason why the file is refused, or 3 and an error that
is not the file's fault. A process that cannot be confined first sends 4 and the reason.
"""

import importlib
import io
import math
import os
import resource
import signal
import struct
import sys
import warnings
from contextlib import suppress
from functools import cache
from typing import NamedTuple, cast

import pillow_heif
from PIL import AvifImagePlugin, ExifTags, Image, ImageCms, ImageFilter, ImageOps

from callfs.fs.thumbnails.sandbox import SandboxUnavailable, confine

FORMATS = ("JPEG", "PNG", "GIF", "WEBP", "AVIF", "HEIF", "BMP", "TIFF")
MAX_PIXELS = 150_000_000
"""The most pixels to decode: an A4 page at 1200 dpi. JPEG can have more, as it is decoded at a smaller scale."""
MAX_MEMORY_BYTES = 1 << 30
MAX_CPU_SECONDS = 10

_REQUEST, _REPLY = struct.Struct("<IIIIII"), struct.Struct("<II")
_REFUSED, _JPEG, _WEBP, _FAILED, _UNCONFINED = range(5)
_QUALITY = 82
_FAST_WEBP, _DEFAULT_WEBP = 2, 4
"""Effort levels of the encoder. The default could use up the CPU limit on a photo of the largest size."""
_MAX_TILE_SIZE = 320
_MIN_HEIF_BYTES_PER_PIXEL = 7
"""The pixels of libheif and their copy in Pillow exist at the same time."""
_MIN_PREVIEW_SIZE = (180, 180)
"""The smallest embedded preview that a square is enlarged from. Those of many phones have a longer side of 320."""
_LAZY_IMPORTS = ("copy", *(f"PIL.{name}ImagePlugin" for name in ("Mpo", "WebP", "Tiff")))
"""Modules that Pillow would import on demand."""
_MAX_PIXEL_ASPECT = 5
"""The most by which the two resolutions of a scan plausibly differ. A fax has 204 by 98 dpi."""
_WHITE_IS_ZERO = 0
_TURNS: dict[object, Image.Transpose] = {
    2: Image.Transpose.FLIP_LEFT_RIGHT,
    3: Image.Transpose.ROTATE_180,
    4: Image.Transpose.FLIP_TOP_BOTTOM,
    5: Image.Transpose.TRANSPOSE,
    6: Image.Transpose.ROTATE_270,
    7: Image.Transpose.TRANSVERSE,
    8: Image.Transpose.ROTATE_90,
}
"""The correction for each EXIF orientation. ``exif_transpose`` also rewrites the EXIF data, which often fails."""
_SRGB = ImageCms.createProfile("sRGB")
_JPEG_START, _JPEG_END = b"\xff\xd8", b"\xff\xd9"

# HEIF, AVIF and PNG can name their color space by the code points of ITU-T H.273 instead of by an ICC profile.
_BT_709, _BT_2020, _DISPLAY_P3 = 1, 9, 12
_PQ, _HLG = 16, 18
_TO_SRGB = {
    _BT_709: ((1.0, 0.0, 0.0), (0.0, 1.0, 0.0), (0.0, 0.0, 1.0)),
    _BT_2020: ((1.6605, -0.5876, -0.0728), (-0.1246, 1.1329, -0.0083), (-0.0182, -0.1006, 1.1187)),
    _DISPLAY_P3: ((1.2249, -0.2249, 0.0), (-0.0421, 1.0421, 0.0), (-0.0196, -0.0786, 1.0983)),
}
"""The matrix that converts linear light with each set of primaries."""
_GAMMAS = {4: 1 / 2.2, 5: 1 / 2.8, 8: 1.0}
"""The transfer characteristics that are a power function, with its exponent as in PNG's ``gAMA``."""
_CHROMATICITIES = {
    _BT_2020: (0.3127, 0.329, 0.708, 0.292, 0.17, 0.797, 0.131, 0.046),
    _DISPLAY_P3: (0.3127, 0.329, 0.68, 0.32, 0.265, 0.69, 0.15, 0.06),
}
"""The coordinates of white, red, green and blue, as in PNG's ``cHRM``."""
_PNG_SIGNATURE_BYTES, _PNG_CHUNK = 8, struct.Struct(">I4s")
_WHITE_NITS = 203
"""The luminance of white paper in an HDR image (ITU-R BT.2408)."""
_KNEE = 0.6
"""The fraction of white above which the highlights of an HDR image are compressed."""


class _ColorSpace(NamedTuple):
    """
    The colors of an image that has no ICC profile. The defaults are sRGB.

    :param transfer: the curve of an HDR image.
    :param gamma: the exponent with which light was encoded, if the curve is a power function.
    """

    primaries: int = _BT_709
    transfer: int | None = None
    gamma: float | None = None


class _Variant(NamedTuple):
    """The fields of :class:`callfs.fs.thumbnails.types.Variant`, without that module's dependencies."""

    size: int
    is_cropped: bool
    is_square: bool
    is_webp: bool


def restrict_process(reads_pdfs: bool = True, memory_bytes: int = MAX_MEMORY_BYTES) -> None:
    """
    Lower the resource limits and filter the system calls. Afterwards, no module can be imported.

    :param reads_pdfs: whether to load PDFium and its fonts first.
    :param memory_bytes: the limit on writable memory. The address space also includes the large libraries.
    :raises SandboxUnavailable: only the limits apply. They prevent opening a file, but not deleting one.
    """
    for name in _LAZY_IMPORTS:
        importlib.import_module(name)
    if reads_pdfs:
        importlib.import_module("callfs.fs.thumbnails.pdf_page")
        importlib.import_module("callfs.fs.thumbnails.pdf_fonts").load()
    AvifImagePlugin.DEFAULT_MAX_THREADS = 1
    pillow_heif.register_heif_opener(decode_threads=1, depth_images=False, aux_images=False)
    Image.preinit()
    _finish_lazy_imports()
    Image.MAX_IMAGE_PIXELS = MAX_PIXELS * 2
    warnings.simplefilter("ignore")
    with suppress(OSError), open("/proc/self/oom_score_adj", "wb") as score:
        score.write(b"1000")  # if the machine runs out of memory, the kernel kills this process first
    limits = dict.fromkeys((resource.RLIMIT_CORE, resource.RLIMIT_FSIZE, resource.RLIMIT_NOFILE), 0)
    limits |= {resource.RLIMIT_AS: MAX_MEMORY_BYTES, resource.RLIMIT_DATA: memory_bytes}
    for kind, limit in limits.items():
        with suppress(ValueError):  # the inherited limit is lower
            resource.setrlimit(kind, (limit, limit))
    confine()


def _finish_lazy_imports() -> None:
    """Load the modules that Python would import on first use (PEP 810), as it does for much of Pillow."""
    tried: set[str] = set()
    while pending := set(sys.lazy_modules) - tried:
        tried |= pending
        for name in sorted(pending):
            with suppress(ImportError):  # the name is that of an attribute, or of an optional module
                importlib.import_module(name)


def render(data: bytes, variant: _Variant, memory_bytes: int) -> tuple[int, bytes]:
    """Return the kind and content of the thumbnail of an image's first frame."""
    size, is_cropped = variant.size, variant.is_cropped
    if data.startswith(_JPEG_START):
        data += _JPEG_END  # like a browser, show as much of a truncated file as there is
    image: Image.Image = Image.open(io.BytesIO(data), formats=[each for each in FORMATS if each in Image.OPEN])
    is_scan = image.format == "TIFF"
    sides = _size_in_square_pixels(image) if is_scan else image.size
    scale = min(1.0, size / (min(sides) if is_cropped else max(sides)))
    full_width, full_height = (max(1, round(side * scale)) for side in sides)
    if image.format != "HEIF":
        image.draft(None, (full_width, full_height))
    elif size <= _MAX_TILE_SIZE:
        # HEIF cannot be decoded at a smaller scale. Its draft is an embedded preview of at least the given size.
        has_preview = image.draft(None, (full_width, full_height)) is not None
        if is_cropped and not has_preview and scale < 0.5:
            image.draft(None, _MIN_PREVIEW_SIZE)
    max_pixels = MAX_PIXELS
    if image.format == "HEIF":  # libheif would report a failed allocation as damage
        max_pixels = min(max_pixels, memory_bytes // _MIN_HEIF_BYTES_PER_PIXEL)
        if image.width * image.height > max_pixels:
            image.draft(None, (full_width, full_height))
    if image.width * image.height > max_pixels:
        raise MemoryError
    image.load()
    profile, is_transparent = image.info.get("icc_profile"), image.has_transparency_data
    space = _color_space(image, data)
    turn = _TURNS.get(_orientation(image))
    mode = "RGBA" if is_transparent else "RGB"
    if image.mode.startswith(("I", "F")):
        image = _gray_in_8_bits(image)
    if is_transparent or image.mode not in ("RGB", "L", "CMYK"):
        image = _converted(image, "L" if image.mode == "1" and not is_transparent else mode)
    width, height = min(size, full_width), min(size, full_height)
    if variant.is_square:
        width = height = min(width, height)
    left, top = image.width * (1 - width / full_width) / 2, image.height * (1 - height / full_height) / 2
    shift = top if is_scan else 0  # a document has its heading at the top
    part = (left, top - shift, image.width - left, image.height - top - shift)
    image = image.resize((width, height), Image.Resampling.LANCZOS, part, reducing_gap=3.0)
    if turn is not None:
        image = image.transpose(turn)
    if profile and space is None:
        with suppress(ImageCms.PyCMSError):
            image = ImageCms.profileToProfile(image, io.BytesIO(profile), _SRGB, outputMode=mode) or image
    image = _converted(image, mode)
    if space is not None:
        image = _in_srgb(image, space)
    return _encoded(image, variant)


def _render_pdf(data: bytes, variant: _Variant) -> tuple[int, bytes]:
    from callfs.fs.thumbnails import pdf_page  # restrict_process has loaded it

    try:
        return _encoded(pdf_page.draw(data, variant.size, variant.is_cropped), variant)
    except pdf_page.UnreadablePdf as error:
        return _REFUSED, str(error).encode()


def _encoded(image: Image.Image, variant: _Variant) -> tuple[int, bytes]:
    image.info = {}
    output = io.BytesIO()
    if image.mode != "RGBA" and not variant.is_webp:
        image.save(output, "JPEG", quality=_QUALITY)
        return _JPEG, output.getvalue()
    image.save(output, "WEBP", quality=_QUALITY, method=_FAST_WEBP if variant.is_webp else _DEFAULT_WEBP)
    return _WEBP, output.getvalue()


def _size_in_square_pixels(scan: Image.Image) -> tuple[float, float]:
    """Return the upright size of a TIFF image that is not loaded yet, with its coarser axis stretched."""
    tags = scan.getexif()
    try:
        aspect = float(tags[ExifTags.Base.XResolution]) / float(tags[ExifTags.Base.YResolution])
    except KeyError, TypeError, ValueError, ZeroDivisionError:
        return scan.size
    if not 1 / _MAX_PIXEL_ASPECT <= aspect <= _MAX_PIXEL_ASPECT:
        return scan.size
    if _orientation(scan) in (5, 6, 7, 8):  # Pillow turns a TIFF image by itself, but not its resolutions
        aspect = 1 / aspect
    return scan.width * max(1, 1 / aspect), scan.height * max(1, aspect)


def _gray_in_8_bits(image: Image.Image) -> Image.Image:
    """Scale the values of a deeper grayscale image, which ``convert`` would clip."""
    tags = getattr(image, "tag_v2", {})
    bits = tags.get(ExifTags.Base.BitsPerSample, (16,))[0]
    maximum = (1 << bits) - 1
    if bits > 16:  # such values have no fixed range
        maximum = max(1.0, cast("float", image.getextrema()[1]))
    if image.mode == "I;16B":
        image = image.convert("I")  # point() does not support this byte order
    image = image.point(lambda value: value / (maximum / 255)).convert("L")
    if tags.get(ExifTags.Base.PhotometricInterpretation) == _WHITE_IS_ZERO:
        return ImageOps.invert(image)
    return image


def _color_space(image: Image.Image, data: bytes) -> _ColorSpace | None:
    """Return the color space that an image declares, unless its ICC profile takes precedence."""
    if image.format == "PNG" and (code_points := _png_code_points(data)):
        return _named_space(*code_points)
    if image.info.get("icc_profile"):
        return None
    if image.format == "PNG" and "srgb" not in image.info and image.info.get("gamma"):
        given = image.info.get("chromaticity")
        similar = (code for code, known in _CHROMATICITIES.items() if given and math.dist(given, known) < 0.01)
        return _ColorSpace(next(similar, _BT_709), gamma=image.info["gamma"])
    if image.format in ("AVIF", "HEIF"):
        with suppress(KeyError, ValueError, EOFError, SyntaxError, RuntimeError):
            # Pillow does not report the color space of AVIF, but libheif reads the container of both formats.
            declared = pillow_heif.open_heif(data).info["nclx_profile"]
            return _named_space(declared["color_primaries"], declared["transfer_characteristics"])
    return None


def _png_code_points(data: bytes) -> tuple[int, int] | None:
    """Return the primaries and the transfer characteristics in the chunk ``cICP``, which Pillow skips."""
    position = _PNG_SIGNATURE_BYTES
    while position + _PNG_CHUNK.size + 4 <= len(data):
        length, kind = _PNG_CHUNK.unpack_from(data, position)
        position += _PNG_CHUNK.size
        if kind == b"IDAT":
            break
        if kind == b"cICP" and length == 4 and data[position] in _TO_SRGB:
            return data[position], data[position + 1]
        position += length + 4  # the data and its checksum
    return None


def _named_space(primaries: int, transfer: int) -> _ColorSpace:
    """Return the color space of two code points. Unknown ones count as those of sRGB."""
    return _ColorSpace(
        primaries if primaries in _TO_SRGB else _BT_709,
        transfer if transfer in (_PQ, _HLG) else None,
        _GAMMAS.get(transfer),
    )


def _in_srgb(image: Image.Image, space: _ColorSpace) -> Image.Image:
    """Convert an image with the mode RGB or RGBA."""
    # Many programs write a gamma of 1/2.2 to mean sRGB, and browsers take it so.
    if space.gamma is not None and abs(space.gamma * 2.2 - 1) > 0.05:
        curve = [round(255 * _srgb_value((value / 255) ** (1 / space.gamma))) for value in range(256)]
        image = image.point(curve * 3 + list(range(256)) * (image.mode == "RGBA"))
    if space.primaries != _BT_709 or space.transfer is not None:
        image = image.filter(_conversion(space.primaries, space.transfer))
    return image


def _srgb_value(light: float) -> float:
    return 12.92 * light if light < 0.0031308 else 1.055 * math.pow(light, 1 / 2.4) - 0.055


@cache
def _conversion(primaries: int, transfer: int | None) -> ImageFilter.Color3DLUT:
    """Return the filter from a color space to sRGB. A ``transfer`` of ``None`` stands for the curve of sRGB."""

    def convert(*values: float) -> tuple[float, ...]:
        red, green, blue = (_linear(each, transfer) for each in values)
        if transfer == _HLG:
            gain = (0.2627 * red + 0.678 * green + 0.0593 * blue) ** 0.2 * 1000 / _WHITE_NITS
            red, green, blue = red * gain, green * gain, blue * gain
        light = [max(0.0, r * red + g * green + b * blue) for r, g, b in _TO_SRGB[primaries]]
        if transfer is not None and (peak := max(light)) > _KNEE:
            compressed = _KNEE + (1 - _KNEE) * math.tanh((peak - _KNEE) / (1 - _KNEE))
            light = [each * compressed / peak for each in light]
        return tuple(map(_srgb_value, light))

    return ImageFilter.Color3DLUT.generate(33, convert)


@cache
def _linear(value: float, transfer: int | None) -> float:
    """Return the light that a value from 0 to 1 encodes. The HDR curves are those of ITU-R BT.2100."""
    if transfer == _PQ:
        power = math.pow(value, 1 / 78.84375)
        nits = 10_000 * math.pow(max(power - 0.8359375, 0) / (18.8515625 - 18.6875 * power), 1 / 0.1593017578125)
        return nits / _WHITE_NITS
    if transfer == _HLG:
        return value**2 / 3 if value <= 0.5 else (math.exp((value - 0.55991073) / 0.17883277) + 0.28466892) / 12
    return value / 12.92 if value <= 0.04045 else math.pow((value + 0.055) / 1.055, 2.4)


def _orientation(image: Image.Image) -> object:
    try:
        return image.getexif().get(ExifTags.Base.Orientation)
    except SyntaxError, ValueError, struct.error:
        return None  # damaged EXIF data does not affect the pixels


def _converted(image: Image.Image, mode: str) -> Image.Image:
    """Convert an image. Unlike ``convert``, this does not copy an image that already has the mode."""
    return image if image.mode == mode else image.convert(mode)


def reply_to(data: bytes, variant: _Variant, is_pdf: bool, memory_bytes: int) -> tuple[int, bytes]:
    """Return the kind and content of the reply to a request."""
    try:
        if is_pdf:
            return _render_pdf(data, variant)
        return render(data, variant, memory_bytes)
    except MemoryError, Image.DecompressionBombError:
        return _REFUSED, b"the image has too many pixels"
    except Exception as error:
        if isinstance(error, ImportError) or getattr(error, "errno", None):
            return _FAILED, repr(error).encode()
        return _REFUSED, b"the image is damaged, too complex, or in an unsupported format"


def main(reads_pdfs: bool, memory_bytes: int) -> None:
    """Handle requests until the server closes the socket."""
    with open(0, "rb", closefd=False) as requests, open(0, "wb", closefd=False) as replies:
        # Standard error is the same socket, so that the server can log why this program did not start. From here
        # on, a codec's warning would corrupt a reply.
        os.dup2(1, 2)
        try:
            restrict_process(reads_pdfs, memory_bytes)
        except SandboxUnavailable as error:
            reason = str(error).encode()
            replies.write(_REPLY.pack(_UNCONFINED, len(reason)) + reason)
        while len(header := requests.read(_REQUEST.size)) == _REQUEST.size:
            size, *options, is_pdf, length = _REQUEST.unpack(header)
            signal.setitimer(signal.ITIMER_PROF, MAX_CPU_SECONDS)  # the signal ends the process, even in C code
            variant = _Variant(size, *map(bool, options))
            kind, content = reply_to(requests.read(length), variant, bool(is_pdf), memory_bytes)
            replies.write(_REPLY.pack(kind, len(content)) + content)
            replies.flush()
