"""
The format of the traces. ``traces/PROGRAM.txt`` has a section for each transport and privacy of the document::

    [rclone private shared]
    MOVE doc.txt doc.txt~ overwrite=T
    wait seconds=5
    PUT doc.txt data=new

A line is a WebDAV method in upper case, an SFTP request in lower case, or ``wait``. Paths are relative to the
document's directory. ``data`` and ``size`` name a content: the document's ``old`` or ``new`` one, ``other`` or
``empty``. Requests that only read are left out, except those that the SFTP server remembers: opening a file, and
looking at a directory after ``mkdir``.
"""

from dataclasses import dataclass
from pathlib import Path

FOLDER = Path(__file__).with_name("traces")
OPEN_FLAGS = {"read": 1, "write": 2, "append": 4, "create": 8, "truncate": 16, "exclusive": 32}


@dataclass(frozen=True)
class Request:
    """One line of a trace."""

    verb: str
    paths: tuple[str, ...]
    options: dict[str, str]

    @classmethod
    def parse(cls, line):
        verb, *words = line.split()
        paths = tuple(word for word in words if "=" not in word)
        return cls(verb, paths, dict(word.split("=") for word in words if "=" in word))

    def __str__(self):
        return " ".join([self.verb, *self.paths, *map("=".join, self.options.items())])


def load_traces():
    """Return the lists of requests by program and transport, and then by whether the document is private."""
    traces = {}
    for file in sorted(FOLDER.glob("*.txt")):
        _comment, *sections = file.read_text().split("\n[")
        for section in sections:
            heading, *lines = section.strip().splitlines()
            transport, *privacies = heading.removesuffix("]").split()
            requests = [Request.parse(line) for line in lines]
            traces.setdefault((file.stem, transport), {}).update(
                {each == "private": requests for each in privacies}
            )
    return traces


def distinct_traces():
    """Like :func:`load_traces`, but with only the first of identical traces. Caching mounts make many alike."""
    distinct = {}
    for key, by_privacy in load_traces().items():
        if by_privacy not in distinct.values():
            distinct[key] = by_privacy
    return distinct
