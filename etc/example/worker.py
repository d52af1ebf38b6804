"""
Follows the change feed, and renders each new picture's thumbnail before a browser asks for it.

A token checks only an upload's declared type, so the worker also tags the files that turn out not to be pictures.
"""

import os
import sys
from pathlib import Path

from callfs.client import CallFSError, Client, ConnectionFailed, Unavailable, UnsupportedMediaType
from node import ROOT


def follow(files: Client, saved: Path) -> None:
    if saved.exists():
        cursor = saved.read_text()
    else:
        cursor = files.changes(ROOT, rescan=True).cursor  # taken first, so that nothing is missed
        process(files, ROOT)
    while True:
        # Saved after the work: a crash repeats changes, but never skips one.
        save(saved, cursor)
        page = files.changes(ROOT, cursor, wait_seconds=30, rescan=True)
        for change in page.changes:
            if change.kind in ("created", "modified", "moved", "rescan"):
                process(files, change.path)
        cursor = page.cursor


def process(files: Client, path: str) -> None:
    """Process a file, or all files in a tree. Doing so twice is harmless."""
    try:
        entry = files.stat(path)
        if entry.is_directory:
            for child in files.list(path):
                process(files, child.path)
        elif not (entry.content_type or "").startswith("video/"):
            try:
                files.thumbnail(path, 320, fit="square", format="webp")
            except UnsupportedMediaType:
                files.change(path, tags={"preview": "none"}, if_match=entry.etag)
            except Unavailable as error:  # one unreadable file must not hold up the others
                print(f"no thumbnail for {path}: {error}", file=sys.stderr)
    except ConnectionFailed, Unavailable:
        raise  # the client has retried for a minute; the next start continues from the saved cursor
    except CallFSError as error:
        print(f"skipped {path}: {error}", file=sys.stderr)  # for example, it was deleted in the meantime


def save(path: Path, text: str) -> None:
    """Replace a file atomically."""
    with path.with_suffix(".new").open("w") as file:
        print(text, end="", file=file, flush=True)
        os.fsync(file)
    os.replace(file.name, path)


if __name__ == "__main__":
    follow(Client(os.environ["BASE"], os.environ["APP_KEY"]), Path(sys.argv[1]))
