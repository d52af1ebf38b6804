"""
The web UI: JavaScript modules and styles in ``static/``, served without a build step.

The web UI is a client of the documented API. It takes a cursor of the change feed, lists the directory, and lists
it again after each relevant change. For a long listing, it keeps only the cursor of each page and a few pages.

============  ===================================================================================
``app.js``    The menu and the choice of page
``common/``   The API client, navigation, dialogs, menus, form fields and tables
``files/``    The file manager: listings, the viewer, the editor, the details panel and the trash
``uploads/``  The upload queue and its panel
``sharing/``  Grants and links
``account/``  Signing in, passwords, keys and devices
``admin/``    The admin console
``vendor/``   Preact, htm, Marked and DOMPurify, copied by ``etc/dev/vendor-web-ui``
============  ===================================================================================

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
    ".png": "image/png",
    ".webmanifest": "application/manifest+json",
    ".svg": "image/svg+xml",
    ".txt": "text/plain; charset=utf-8",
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
    """Read all files of the web UI, keyed by their path below ``/page/``."""
    return _files("static", "**/*.*")


def link_files() -> dict[str, PageFile]:
    """Read the assets of the link page: its own files, and those that it shares with the web UI."""
    return _files("link", "*.*") | _files("static", "icon.svg") | _files("static", "files/pictures.js")


def _files(directory: str, pattern: str) -> dict[str, PageFile]:
    root = Path(__file__).parent / directory
    found = {}
    for path in root.glob(pattern):
        if path.suffix in _CONTENT_TYPES:
            content = path.read_bytes()
            etag = f'"{hashlib.sha256(content).hexdigest()[:16]}"'
            found[path.relative_to(root).as_posix()] = PageFile(content, _CONTENT_TYPES[path.suffix], etag)
    return found
