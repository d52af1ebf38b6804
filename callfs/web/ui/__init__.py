"""
The web UI: plain JavaScript modules and styles in ``static/``, served without a build step.

==============  ===========================================================
``app.js``      Sign-in, folder navigation and user actions
``api.js``      Authenticated requests to the server
``list.js``     The list of a folder's entries, of any length
``kinds.js``    Classifies files by content type
``uploads.js``  The upload queue for files and folders
``sending.js``  Uploads one file, in chunks if it is large
``dialogs.js``  Prompts, confirmations and file previews
``links.js``    Creates, lists and revokes links
``dom.js``      DOM helpers and text formatting
==============  ===========================================================

``resource.py`` serves these files and sets the session cookie.

Visitors who open a link get a separate small page. ``link_page.py`` renders it, and ``link/`` holds its assets.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from pathlib import Path

INDEX_FILE = "index.html"
_CONTENT_TYPES = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}


@dataclass(frozen=True)
class PageFile:
    """
    A static file of the web UI.

    :param etag: an entity tag derived from the content, so that browsers can cache the file.
    """

    content: bytes
    content_type: str
    etag: str


def page_files() -> dict[str, PageFile]:
    """Read all files of the web UI, keyed by name."""
    return _files("static/*")


def link_files() -> dict[str, PageFile]:
    """Read the assets of the link page: its own files and the icon."""
    return _files("link/*") | _files("static/icon.svg")


def _files(pattern: str) -> dict[str, PageFile]:
    found = {}
    for path in Path(__file__).parent.glob(pattern):
        content = path.read_bytes()
        etag = f'"{hashlib.sha256(content).hexdigest()[:16]}"'
        found[path.name] = PageFile(content, _CONTENT_TYPES[path.suffix], etag)
    return found
