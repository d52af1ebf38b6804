"""Draws the first page of a PDF with PDFium, which runs no scripts. Only a decoder process imports this module."""

from contextlib import closing

from PIL import Image
from pypdfium2 import PdfBitmap, PdfDocument, PdfiumError
from pypdfium2 import raw as pdfium

_WHITE = (255, 255, 255, 255)
_MAX_PAGE_PIXELS = 1 << 20
"""The longest side of a scaled page, of which a square shows only a part. PDFium's coordinates have 32 bits."""


class UnreadablePdf(Exception):
    """The document cannot be drawn. The message is for the client."""


def draw(data: bytes, size: int, is_cropped: bool) -> Image.Image:
    """
    Return the first page with its annotations and form fields. A square shows the top, which has the heading.

    Only the pixels of the result are drawn, so the size of the page does not affect the cost.

    :raises UnreadablePdf: the document is damaged or needs a password.
    """
    try:
        with closing(_open(data)) as document, closing(document[0]) as page:
            sides = page.get_size()
            scale = min(size / (min(sides) if is_cropped else max(sides)), _MAX_PAGE_PIXELS / max(sides))
            full_width, full_height = (max(1, round(side * scale)) for side in sides)
            width, height = min(size, full_width), min(size, full_height)
            with closing(PdfBitmap.new_native(width, height, pdfium.FPDFBitmap_BGRx)) as bitmap:
                bitmap.fill_rect(_WHITE, 0, 0, width, height)
                left = (width - full_width) // 2
                arguments = (bitmap, page, left, 0, full_width, full_height, 0, pdfium.FPDF_ANNOT)
                pdfium.FPDF_RenderPageBitmap(*arguments)
                if document.formenv:
                    pdfium.FPDF_FFLDraw(document.formenv, *arguments)
                return Image.frombytes("RGB", (width, height), bitmap.buffer, "raw", "BGRX", bitmap.stride)
    except PdfiumError as error:
        raise UnreadablePdf("the PDF is damaged or has no pages") from error


def _open(data: bytes) -> PdfDocument:
    """Open a document. The caller must keep ``data`` alive until it has closed the result."""
    # PdfDocument(data) would leak a document without pages, and report the error of an earlier file for it.
    if handle := pdfium.FPDF_LoadMemDocument64(data, len(data), None):
        document = PdfDocument(handle)
        document.init_forms()
        return document
    if pdfium.FPDF_GetLastError() in (pdfium.FPDF_ERR_PASSWORD, pdfium.FPDF_ERR_SECURITY):
        raise UnreadablePdf("the PDF needs a password or a certificate")
    raise UnreadablePdf("the PDF is damaged")
