"""Reads keys and passwords from the terminal or from standard input."""

import codecs
import json
import sys
from collections.abc import Iterator
from functools import lru_cache
from typing import BinaryIO

import click

from callfs.cli.files.failures import UsageFailure


def read_secret(label: str, *, confirm: bool = False) -> str:
    """
    Prompt for a secret, or read the next line of standard input if that is not a terminal.

    :raises UsageFailure: the line is empty or its encoding is unknown.
    """
    if sys.stdin.isatty():
        return str(click.prompt(label, hide_input=True, confirmation_prompt=confirm, err=True))
    try:
        text = next(_decoded_lines(sys.stdin.buffer), "").removeprefix("\ufeff").rstrip("\r\n")
    except UnicodeDecodeError:
        raise UsageFailure(f"{label}: standard input is neither UTF-8 nor UTF-16; save the file as UTF-8") from None
    if not text:
        raise UsageFailure(f"{label}: standard input is empty; pipe it in, or run the command in a terminal")
    return text


@lru_cache(maxsize=1)
def _decoded_lines(stream: BinaryIO) -> Iterator[str]:
    """Yield the lines of a stream in the encoding of its first line. All calls for a stream share one iterator."""
    data, line = stream.readline(), ""
    encoding = json.detect_encoding(data)
    decoder = codecs.getincrementaldecoder(encoding)()
    while data:
        line += decoder.decode(data)
        if line.endswith("\n"):
            yield line
            line = ""
        data = stream.read(1)  # the writer may keep the pipe open after a line
    # A tool such as head cuts UTF-16 in the middle of the newline character.
    yield line + decoder.decode(b"", encoding.startswith("utf-8"))
