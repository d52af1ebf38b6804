"""Thumbnails of PDFs and TIFF scans."""

import struct

import pytest
from PIL import ExifTags, Image

from tests.acceptance.test_link_previews import HTML, share, uses
from tests.acceptance.test_thumbnails import UNSUPPORTED, is_near, thumbnail
from tests.support.images import encoded
from tests.support.pdfs import locked_pdf, pdf, text_pdf
from tests.support.waiting import eventually

RED, WHITE, GRAY, BLACK = (255, 0, 0), (255, 255, 255), (64, 64, 64), (0, 0, 0)


@pytest.fixture
def render(alice, home):
    def render(content, size=320):
        return thumbnail(alice, alice.stored(f"{home}/document", content), size)

    return render


def scan(mode, size=(600, 800), ink="black", paper="white", **options):
    """Return a TIFF image whose top left quarter is inked."""
    image = Image.new(mode, size, paper)
    image.paste(Image.new(mode, (size[0] // 2, size[1] // 2), ink))
    return encoded(image, "TIFF", **options)


def count_ink(image):
    return sum(image.convert("L").histogram()[:128])


@pytest.mark.parametrize(
    ("content", "size", "expected", "corner"),
    [
        pytest.param(pdf(), 1600, (1200, 1600), (9, 9), id="enlarged"),
        pytest.param(pdf(), "square", (320, 320), (9, 30), id="top"),
        pytest.param(pdf(page="/Rotate 90"), 320, (320, 240), (310, 9), id="rotated"),
        pytest.param(pdf(page="/CropBox[0 400 200 800]"), 320, (160, 320), (9, 9), id="crop box"),
        pytest.param(
            pdf("1 0 0 rg 0 0 99999 99999 re f", size=(10**6, 10**6)), 320, (320, 320), (9, 310), id="huge"
        ),
        pytest.param(b"\xef\xbb\xbf\n" + pdf(), 320, (240, 320), (9, 9), id="late header"),
        pytest.param(pdf().partition(b"startxref")[0], 320, (240, 320), (9, 9), id="repairable"),
    ],
)
def test_pdf_pages(render, content, size, expected, corner):
    image = render(content, size)
    assert image.size == expected
    assert is_near(image.getpixel(corner), RED)
    assert is_near(image.getpixel((image.width // 2, image.height // 2)), WHITE)


@pytest.mark.parametrize("name", ["Helvetica", "Times-Bold", "Symbol", "Calibri"])
def test_a_font_that_is_not_embedded(render, name):
    assert count_ink(render(text_pdf("(Invoice)", f"/Subtype/Type1/BaseFont/{name}"))) > 200


def test_a_filled_form(render):
    field = "/Annots[<</Subtype/Widget/FT/Tx/T(name)/V(Alice)/DA(/F 70 Tf 0 g)/Rect[100 500 500 600]>>]"
    assert count_ink(render(pdf("", page=field, catalog="/AcroForm<</Fields[]/DR<</Font<</F 5 0 R>>>>>>"))) > 200


@pytest.mark.tools
def test_cyrillic_text_uses_an_installed_font(render):
    font = "/Subtype/Type1/BaseFont/ArialMT/Encoding<</Differences[1/uni0416]>>"
    assert count_ink(render(text_pdf("<01010101>", font))) > 200, "apt-get install fonts-liberation"


SCANS = {
    "Group 4": (lambda: scan("1", (5100, 6800), compression="group4", dpi=(600, 600)), BLACK),
    "fax": (lambda: scan("1", (1728, 1107), compression="group3", dpi=(204, 98)), BLACK),
    "no resolution": (lambda: scan("1", dpi=(0, 0)), BLACK),
    "LZW": (lambda: scan("RGB", ink=RED, compression="tiff_lzw"), RED),
    "JPEG": (lambda: scan("RGB", ink=RED, compression="jpeg"), RED),
    "CMYK": (lambda: scan("CMYK", ink=(0, 255, 255, 0), paper=0, compression="tiff_adobe_deflate"), RED),
    "16 bits": (lambda: scan("I;16", ink=0x4000, paper=0xFFFF, compression="tiff_lzw"), GRAY),
    "big-endian": (lambda: scan("I;16B", ink=0x4040, paper=0xFFFF), GRAY),
    "white is zero": (lambda: scan("I;16", ink=0xBFBF, paper=0, tiffinfo={262: 0}), GRAY),
    "floating point": (lambda: scan("F", ink=0.25, paper=1.0), GRAY),
    "BigTIFF": (lambda: scan("L", big_tiff=True), BLACK),
    "two pages": (lambda: scan("L", save_all=True, append_images=[Image.new("L", (9, 9))]), BLACK),
}


@pytest.mark.parametrize("kind", SCANS)
def test_scans(render, kind):
    content, ink = SCANS[kind]
    image = render(content())
    assert image.size == (240, 320)
    assert is_near(image.getpixel((100, 140)), ink)
    assert is_near(image.getpixel((140, 180)), WHITE)


@pytest.mark.parametrize("compression", ["raw", "group4"])
def test_a_fax_on_its_side(render, compression):
    image = render(
        scan("1", (600, 400), dpi=(200, 100), compression=compression, tiffinfo={ExifTags.Base.Orientation: 6})
    )
    assert image.size == (320, 240)
    assert is_near(image.getpixel((310, 9)), BLACK)


@pytest.mark.parametrize(("mode", "compression"), [("1", "group4"), ("L", "jpeg")])
def test_a_scan_that_ends_early_shows_nothing_of_an_earlier_one(render, mode, compression):
    """libtiff accepts such a strip, and decoders are shared among users. The missing rows must be blank."""
    short = scan(mode, (200, 16), compression=compression)
    for tag in (ExifTags.Base.ImageLength, ExifTags.Base.RowsPerStrip):
        short = short.replace(struct.pack("<HHIH", tag, 3, 1, 16), struct.pack("<HHIH", tag, 3, 1, 300))
    render(scan(mode, (200, 300), compression=compression))
    image = render(short)
    assert image.size == (200, 300)
    darkest, lightest = image.crop((0, 32, 200, 300)).convert("L").getextrema()
    assert darkest == lightest


def test_refusals(alice, home):
    cases = (
        (locked_pdf(), "needs a password"),
        (pdf().replace(b"[3 0 R]/Count 1", b"[     ]/Count 0"), "no pages"),
        (pdf()[:60], "PDF is damaged"),
        (scan("L")[:5000], "damaged"),
    )
    for number, (content, reason) in enumerate(cases):
        answer = alice.get(alice.stored(f"{home}/{number}", content), "thumbnail=320")
        assert answer.refused(*UNSUPPORTED)
        assert reason in answer.json()["message"]


@pytest.mark.parametrize("name", ["a.pdf", "a.tif"])
@pytest.mark.parametrize("is_directory", [False, True])
def test_a_limited_link_shows_documents_only_on_request(alice, nobody, home, name, is_directory):
    def shows(url):
        page = nobody.request("GET", url, None, HTML).body
        return b"?thumbnail" in page

    path = alice.stored(f"{home}/{name}", pdf() if name == "a.pdf" else scan("1"))
    target, suffix = (home, f"/{name}") if is_directory else (path, "")
    many = share(alice, target, max_uses=100)
    assert (shows(many), shows(f"{many}?preview=true")) == (False, True)
    assert nobody.request("GET", f"{many}{suffix}?thumbnail=square").status == 200
    eventually(lambda: uses(alice, target) == 1)
    assert not shows(share(alice, target, max_uses=10) + "?preview=true")
    assert shows(share(alice, target))
