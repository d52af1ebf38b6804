"""
Substitutes for the fonts that a PDF does not embed. Only a decoder process imports this module.

PDFium would search the system's fonts, but a confined process cannot open files. A few fonts are therefore read
beforehand, if they are installed. Without them, PDFium uses its built-in fonts, which cover Western European text.
"""

import ctypes
import re
from contextlib import suppress
from pathlib import Path
from typing import Any

from pypdfium2 import raw as pdfium

_DIRECTORY = Path("/usr/share/fonts")
_LIBERATION = re.compile(r"Liberation(Sans|Serif|Mono)-(Regular|Bold|Italic|BoldItalic)\.ttf")
"""Latin, Greek and Cyrillic fonts with the widths of Arial, Times New Roman and Courier New."""
_CJK = "DroidSansFallbackFull.ttf"
_CJK_CHARSETS = (
    pdfium.FXFONT_SHIFTJIS_CHARSET,
    pdfium.FXFONT_HANGEUL_CHARSET,
    pdfium.FXFONT_GB2312_CHARSET,
    pdfium.FXFONT_CHINESEBIG5_CHARSET,
)
_MIN_BOLD_WEIGHT = 600

_fonts: list[tuple[str, bytes]] = []
"""The file name and content of each font. PDFium's handle for a font is its index plus one."""
_callbacks = pdfium.FPDF_SYSFONTINFO(version=1)
"""PDFium keeps a pointer to this structure. ``fpdf_sysfontinfo.h`` specifies its functions."""


def load() -> None:
    """Read the installed substitutes, and make them PDFium's only system fonts."""
    paths = {path.name: path for path in sorted(_DIRECTORY.rglob("*.ttf"))}
    for name, path in paths.items():
        if name == _CJK or _LIBERATION.fullmatch(name):
            with suppress(OSError):
                _fonts.append((name, path.read_bytes()))
    types = dict(pdfium.FPDF_SYSFONTINFO._fields_)
    _callbacks.MapFont = types["MapFont"](_map_font)
    _callbacks.GetFontData = types["GetFontData"](_get_font_data)
    _callbacks.GetFaceName = types["GetFaceName"](_get_face_name)
    pdfium.FPDF_SetSystemFontInfo(_callbacks)


def _substitute(face: bytes, weight: int, is_italic: bool, charset: int, pitch_family: int) -> str | None:
    """Return the file name of the closest font, or ``None`` for a built-in one."""
    if charset in _CJK_CHARSETS:
        return _CJK
    if charset == pdfium.FXFONT_SYMBOL_CHARSET:
        return None
    if pitch_family & pdfium.FXFONT_FF_FIXEDPITCH or b"Courier" in face:
        family = "Mono"
    elif pitch_family & pdfium.FXFONT_FF_ROMAN or b"Times" in face:
        family = "Serif"
    else:
        family = "Sans"
    style = ""
    if weight >= _MIN_BOLD_WEIGHT or b"Bold" in face:
        style += "Bold"
    if is_italic or b"Italic" in face or b"Oblique" in face:
        style += "Italic"
    return f"Liberation{family}-{style or 'Regular'}.ttf"


def _map_font(_: Any, weight: int, italic: int, charset: int, pitch_family: int, face: Any, _exact: Any) -> int:
    wanted = _substitute(ctypes.string_at(face), weight, bool(italic), charset, pitch_family)
    return next((handle for handle, (name, _) in enumerate(_fonts, 1) if name == wanted), 0)


def _get_font_data(_: Any, handle: int, table: int, buffer: Any, capacity: int) -> int:
    if table:  # PDFium asks for a single table only to detect a collection of fonts
        return 0
    _name, content = _fonts[handle - 1]
    return _copy_if_it_fits(content, buffer, capacity)


def _get_face_name(_: Any, handle: int, buffer: Any, capacity: int) -> int:
    name, _content = _fonts[handle - 1]
    return _copy_if_it_fits(name.encode() + b"\0", buffer, capacity)


def _copy_if_it_fits(data: bytes, buffer: Any, capacity: int) -> int:
    if buffer and capacity >= len(data):
        ctypes.memmove(buffer, data, len(data))
    return len(data)
