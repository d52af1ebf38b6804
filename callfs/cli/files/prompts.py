"""Reads keys and passwords from the terminal or from standard input."""

import sys

import click

from callfs.cli.files.failures import UsageFailure


def read_secret(label: str, *, confirm: bool = False) -> str:
    """
    Prompt for a secret, or read the next line of standard input if that is not a terminal.

    :raises UsageFailure: the line is empty or is not UTF-8.
    """
    if sys.stdin.isatty():
        return str(click.prompt(label, hide_input=True, confirmation_prompt=confirm, err=True))
    line = sys.stdin.buffer.readline()
    try:
        text = line.decode("utf-8-sig").rstrip("\r\n")
    except UnicodeDecodeError:
        text = None
    if text is None or "\0" in text:
        raise UsageFailure(f"{label}: standard input is not UTF-8 text; save the file as UTF-8")
    if not text:
        raise UsageFailure(f"{label}: standard input is empty; pipe it in, or run the command in a terminal")
    return text
