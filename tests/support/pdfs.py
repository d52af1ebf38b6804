"""Generates PDF documents for tests."""

RED_CORNER = "1 0 0 rg 0 700 100 100 re f"
"""A red square in the top left corner of the default page."""


def pdf(
    content=RED_CORNER,
    *,
    size=(600, 800),
    page="",
    font="/Subtype/Type1/BaseFont/Helvetica",
    catalog="",
    trailer="",
):
    """Return a document with one page, whose font is not embedded. The options add entries to its objects."""
    objects = (
        f"<</Type/Catalog/Pages 2 0 R{catalog}>>",
        "<</Type/Pages/Kids[3 0 R]/Count 1>>",
        f"<</Type/Page/Parent 2 0 R/MediaBox[0 0 {size[0]} {size[1]}]/Contents 4 0 R"
        f"/Resources<</Font<</F 5 0 R>>>>{page}>>",
        f"<</Length {len(content)}>>\nstream\n{content}\nendstream",
        f"<</Type/Font{font}>>",
    )
    body, table = "%PDF-1.7\n", "xref\n0 6\n0000000000 65535 f \n"
    for number, each in enumerate(objects, 1):
        table += f"{len(body):010} 00000 n \n"
        body += f"{number} 0 obj\n{each}\nendobj\n"
    return f"{body}{table}trailer\n<</Size 6/Root 1 0 R{trailer}>>\nstartxref\n{len(body)}\n%%EOF\n".encode()


def text_pdf(text, font):
    return pdf(f"BT /F 70 Tf 40 700 Td {text} Tj ET", font=font)


def locked_pdf():
    """Return a document that the empty password does not open."""
    return pdf(trailer=f"/ID[<01><01>]/Encrypt<</Filter/Standard/V 1/R 2/P -4/O<{'11' * 32}>/U<{'22' * 32}>>>")
