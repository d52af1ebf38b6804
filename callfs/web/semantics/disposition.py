"""The name under which a download is saved, and the ``Content-Disposition`` that states it (RFC 6266)."""

import re
from contextlib import suppress
from email.errors import HeaderParseError
from email.header import decode_header
from typing import NamedTuple
from urllib.parse import unquote

from callfs import paths
from callfs.model import Inode
from callfs.tokens import MAX_FILENAME_CHARACTERS
from callfs.web.semantics.representation import attachment, header_text

_PARAMETER = re.compile(r'(?<![^\s;])([^\s;=]++) *+= *+(?:"((?:[^"\\]|\\.)*+)"|([^;]*+))')
_EXTENDED_VALUE = re.compile(r"(utf-8|iso-8859-1)'[^']*'(.+)", re.IGNORECASE | re.ASCII)
_ENCODED_WORDS = re.compile(r"(?:=\?[\w-]++\?[BbQq]\?[!->@-~]*+\?=[ \t]*+)++", re.ASCII)
"""The encoding of e-mail headers (RFC 2047), which .NET also uses for names that are not ASCII."""
# Separators, control characters, and the overrides of the writing direction that can disguise an extension.
_UNSAFE = re.compile(r"[/\\\x00-\x1f\x7f-\x9f\u202a-\u202e]")
_KEPT_END_CHARACTERS = 16


class Disposition(NamedTuple):
    """
    What a request asks of a download.

    :param name: the name to save it under, or empty for the file's own.
    """

    is_attachment: bool = False
    name: str = ""

    def header_for(self, inode: Inode) -> str | None:
        """Return the ``Content-Disposition`` of a file, which is the stored one unless the request changes it."""
        stored = (inode.headers or {}).get("content-disposition")
        if self == AS_STORED:
            return stored
        # A name alone must not make a browser display a file that is stored as an attachment.
        is_inline = stored is None or stored.partition(";")[0].strip().lower() == "inline"
        return Disposition(self.is_attachment or not is_inline).header(self.name or name_of(inode))

    def header(self, default_name: str) -> str:
        """Return the ``Content-Disposition`` of content that has no stored one."""
        name = _UNSAFE.sub("_", self.name or default_name)
        if len(name) > MAX_FILENAME_CHARACTERS:
            name = name[: MAX_FILENAME_CHARACTERS - _KEPT_END_CHARACTERS] + name[-_KEPT_END_CHARACTERS:]
        value = attachment(name)
        return value if self.is_attachment else "inline" + value.removeprefix("attachment")


AS_STORED = Disposition()
ATTACHMENT = Disposition(is_attachment=True)


def name_of(inode: Inode) -> str:
    """Return the name in a file's stored ``Content-Disposition``, or else the last segment of its path."""
    return stored_name((inode.headers or {}).get("content-disposition", "")) or paths.name(inode.path)


def stored_name(value: str) -> str:
    """Return the name in a ``Content-Disposition``, or an empty string."""
    parameters = {
        name.lower(): re.sub(r"\\(.)", r"\1", quoted) or bare.strip()
        for name, quoted, bare in _PARAMETER.findall(header_text(value))
    }
    if extended := _EXTENDED_VALUE.fullmatch(parameters.get("filename*", "")):
        with suppress(UnicodeError):
            return unquote(extended[2], extended[1], "strict")
    name = parameters.get("filename", "")
    if _ENCODED_WORDS.fullmatch(name):
        with suppress(HeaderParseError, LookupError, ValueError):
            # .NET splits a long name into several words, even within a character. decode_header joins them first.
            decoded = "".join(part.decode(charset) for part, charset in decode_header(name.rstrip()))
            return decoded.encode().decode()  # some character sets can produce lone surrogates
    with suppress(UnicodeError):
        return unquote(name, errors="strict")  # browsers decode it too, and many applications rely on that
    return name
