"""Detection of the Unicode encodings that editors and shells use for text files."""

import json


class UnknownEncoding(Exception):
    """The data is not valid in the encoding that it starts with. The message names that encoding."""


def to_utf8(data: bytes) -> bytes:
    """
    Convert text to UTF-8 without a byte order mark. Data that is not UTF-16 or UTF-32 is not validated.

    Without a byte order mark, UTF-16 and UTF-32 are recognized if the text starts with an ASCII character.

    :raises UnknownEncoding: the data is not valid in the detected encoding.
    """
    encoding = json.detect_encoding(data)
    if encoding.startswith("utf-8"):
        return data.removeprefix("\ufeff".encode())
    try:
        return data.decode(encoding).encode()
    except UnicodeDecodeError:
        raise UnknownEncoding(f"it starts like {encoding[:6].upper()} but isn't; save it as UTF-8") from None


def encode_like(original: bytes, text: str) -> bytes:
    """Encode a text as another was encoded, with the same byte order mark."""
    for encoding in ("utf-32-le", "utf-32-be", "utf-16-le", "utf-16-be", "utf-8"):
        if original.startswith(mark := "\ufeff".encode(encoding)):
            return mark + text.encode(encoding)
    return text.encode()
