"""
Renders the page that a browser shows for a link: a description and a button, or a directory's entries.

The page works without JavaScript, except for uploads. All its URLs are relative, and user-supplied text is escaped.
The parameter ``root`` is the URL of the server's root, relative to the page.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from html import escape
from urllib.parse import quote

from callfs import paths
from callfs.model import Inode

STYLE, SCRIPT, ICON = "link.css", "link.js", "icon.svg"

_UNITS = ("bytes", "KB", "MB", "GB", "TB")


def size_text(size: int) -> str:
    """Format a byte count in human-readable form, such as ``3.2 MB``."""
    value, power = float(size), 0
    while value >= 1000 and power < len(_UNITS) - 1:
        value, power = value / 1000, power + 1
    digits = 1 if power and value < 100 else 0
    return f"{value:.{digits}f}".removesuffix(".0") + f" {_UNITS[power]}"


def download_page(root: str, name: str, size: int, note: str) -> bytes:
    """
    Render the page for downloading a file.

    :param note: a sentence about the link's remaining uses.
    """
    return _page(
        root,
        name,
        f"""<h1><bdi>{escape(name)}</bdi></h1>
<p>{size_text(size)}</p>
<p><a class="main" href="?download=true">Download</a></p>
<p class="quiet">{escape(note)}</p>""",
    )


def directory_page(
    root: str, url: str, trail: Sequence[str], entries: Sequence[Inode], cursor: str | None, note: str | None = None
) -> bytes:
    """
    Render one page of a directory's entries.

    :param url: the URL of the shared directory, with a trailing slash.
    :param trail: the names of the shared directory and of its descendants down to the listed one.
    :param cursor: the cursor of the next page, if there is one.
    :param note: a sentence about the link's remaining uses, or ``None`` for a public directory, which has no ZIP.
    """
    urls = [url]
    for name in trail[1:]:
        urls.append(f"{urls[-1]}{quote(name)}/")
    here = urls.pop()
    parents = " / ".join(
        f'<a href="{url}"><bdi>{escape(name)}</bdi></a>' for url, name in zip(urls, trail, strict=False)
    )
    navigation = f'<nav aria-label="Parent folders">{parents} /</nav>' if parents else ""
    rows = "\n".join(_row(here, each) for each in sorted(entries, key=lambda each: not each.is_directory))
    table = f"""<table>
<thead><tr><th scope="col">Name</th><th scope="col">Size</th><th scope="col">Modified</th></tr></thead>
<tbody>
{rows}
</tbody>
</table>"""
    archive = f"""<p><a class="main" href="{here}?archive=zip&amp;download=true">Download all as ZIP</a></p>
<p class="quiet">{escape(note or "")}</p>"""
    more = "" if cursor is None else f'<p><a rel="next" href="{here}?cursor={cursor}">Next page</a></p>'
    return _page(
        root,
        trail[-1],
        f"""{navigation}
<h1><bdi>{escape(trail[-1])}</bdi></h1>
{"" if note is None else archive}
{table if entries else "<p>This folder is empty.</p>"}
{more}""",
        is_wide=True,
    )


def _row(directory_url: str, entry: Inode) -> str:
    name = paths.name(entry.path)
    url = directory_url + quote(name) + ("/" if entry.is_directory else "?download=true")
    size = "Folder" if entry.is_directory else size_text(entry.size)
    day = (datetime.fromtimestamp(0, UTC) + timedelta(microseconds=entry.mtime)).date().isoformat()
    link = f'<a href="{url}"><bdi>{escape(name)}</bdi></a>'
    return f'<tr><th scope="row">{link}</th><td>{size}</td><td><time>{day}</time></td></tr>'


def upload_page(name: str, token: str) -> bytes:
    """
    Render the page of a link for uploading to a folder.

    :param token: the last segment of the page's URL, to which file names are appended.
    """
    return _page(
        "../",
        f"Send files to {name}",
        f"""<h1>Send files to <bdi>{escape(name)}</bdi></h1>
<noscript><p>This page needs JavaScript.</p></noscript>
<form id="upload" data-token="{escape(token)}">
<label class="main" for="files">Choose files</label>
<input id="files" type="file" multiple>
</form>
<p class="quiet" id="state" role="status">or drop them here.</p>
<ul id="sent"></ul>
<script src="../page/{SCRIPT}" type="module"></script>""",
    )


def password_page(root: str, problem: str = "") -> bytes:
    """
    Render the page that prompts for a link's password.

    :param problem: the error message for the previous attempt.
    """
    alert = f'<p class="problem" role="alert">{escape(problem)}</p>' if problem else ""
    return _page(
        root,
        "Password",
        f"""<h1>This link is password-protected</h1>
<form method="post">
<label for="password">Password</label>
<input id="password" name="password" type="password" autocomplete="off" required autofocus>
{alert}
<button class="main">Open</button>
</form>""",
    )


def error_page(root: str, problem: str, advice: str) -> bytes:
    """Render the error page of a link that cannot be used."""
    return _page(root, problem, f'<h1>{escape(problem)}</h1>\n<p class="quiet">{escape(advice)}</p>')


def _page(root: str, title: str, content: str, is_wide: bool = False) -> bytes:
    return f"""<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<meta name="robots" content="noindex">
<title>{escape(title)}</title>
<link rel="icon" href="{root}page/{ICON}" type="image/svg+xml">
<link rel="stylesheet" href="{root}page/{STYLE}">
</head>
<body>
<main{' class="wide"' * is_wide}>
<img src="{root}page/{ICON}" alt="" width="48" height="48">
{content}
</main>
</body>
</html>
""".encode()
