"""Prints the manual page callfs(1), which is generated from the help text of every command."""

import inspect
import os
import time
from collections.abc import Iterable

import click
from reference import contexts

import callfs

_ESCAPES = str.maketrans(
    {
        "\\": r"\e",
        "-": r"\-",
        '"': r"\(dq",
        "'": r"\(aq",
        "`": r"\(ga",
        "^": r"\(ha",
        "~": r"\(ti",
        "|": r"|\:",  # a long list of choices may be broken here
    }
)

_HEAD = r""".TH CALLFS 1 {date} "CallFS {version}" "User Commands"
.nh
.ad l
.SH NAME
callfs \- file server with REST, WebDAV, SFTP and S3, and its client
.SH SYNOPSIS
"""

_TAIL = r""".SH FILES
.TP
.I /etc/callfs/config.yaml
The configuration.
.TP
.I /etc/callfs/encryption.keys
The encryption keys, if callfs setup has created them.
.TP
.I /etc/callfs/recovery.key
The key of the settings in the backups, if callfs setup has written a recovery file.
.TP
.I /var/lib/callfs
The data directory.
.SH SEE ALSO
The manual is in
.IR /usr/share/doc/callfs .
"""


def escape(line: str) -> str:
    """Return a line of roff that prints the text literally."""
    return r"\&" + line.translate(_ESCAPES) + "\n"


class RoffFormatter(click.HelpFormatter):
    """A help formatter that writes roff."""

    def write_usage(self, prog: str, args: str = "", prefix: str | None = None) -> None:
        """Write the synopsis of a command."""
        self.write(f".B {escape(prog)}{escape(args)}")

    def write_heading(self, heading: str) -> None:
        """Write the heading of a list."""
        self.write(f".PP\n{escape(heading + ':')}")

    def write_paragraph(self) -> None:
        """Write nothing, because every element starts its own paragraph."""

    def write_text(self, text: str) -> None:
        """Write paragraphs. Those that start with click's backspace marker keep their line breaks."""
        for paragraph in inspect.cleandoc(text).split("\n\n"):
            first, *rest = lines = paragraph.splitlines()
            if first.strip() == "\b":
                self.write(f".PP\n.nf\n{''.join(map(escape, rest))}.fi\n")
            else:
                self.write(f".PP\n{escape(' '.join(map(str.strip, lines)))}")

    def write_dl(self, rows: Iterable[tuple[str, str]], col_max: int = 30, col_spacing: int = 2) -> None:
        """Write a list of options or commands."""
        for term, description in rows:
            self.write(f".TP\n.B {escape(term)}{escape(' '.join(description.split()))}")


def page() -> str:
    """Return the page. Its date is that of ``SOURCE_DATE_EPOCH``, so that the package is reproducible."""
    date = time.strftime("%Y-%m-%d", time.gmtime(float(os.environ.get("SOURCE_DATE_EPOCH", time.time()))))
    roff = RoffFormatter()
    roff.write(_HEAD.format(date=date, version=callfs.__version__))
    root, *others = contexts()
    root.command.format_usage(root, roff)
    roff.write(".SH DESCRIPTION\n")
    for write in (root.command.format_help_text, root.command.format_epilog, root.command.format_options):
        write(root, roff)
    roff.write(".SH COMMANDS\n")
    for context in others:
        roff.write(f".SS {escape(context.command_path)}")
        context.command.format_help(context, roff)
    return roff.getvalue().replace(".SH DESCRIPTION\n.PP\n", ".SH DESCRIPTION\n") + _TAIL


if __name__ == "__main__":
    print(page(), end="")
