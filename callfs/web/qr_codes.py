"""QR codes in the form that the web UI draws."""

lazy import segno


def qr_rows(text: str) -> list[str]:
    """Return the rows of a text's QR code, without a margin. 1 is a dark module, and 0 a light one."""
    return ["".join(map(str, row)) for row in segno.make_qr(text, error="m").matrix]
