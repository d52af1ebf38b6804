"""
Renders the frame of the pages that a browser shows for a link, and the pages for uploads, passwords and errors.

The pages work without JavaScript, except for uploads. Their URLs are relative, and user-supplied text is escaped.
The parameter ``root`` is the URL of the server's root, relative to the page.
"""

from html import escape

from callfs.web.ui.assets import ENDED_LINK_SCRIPT, NAMES_STYLE, asset_url, script_tags

STYLE, SCRIPT, ICON = "link.css", "link.js", "icon.svg"

_UNITS = ("bytes", "KB", "MB", "GB", "TB")


def size_text(size: int) -> str:
    """Format a byte count in human-readable form, such as ``3.2 MB``."""
    value, power = float(size), 0
    while value >= 1000 and power < len(_UNITS) - 1:
        value, power = value / 1000, power + 1
    digits = 1 if power and value < 100 else 0
    return f"{value:.{digits}f}".removesuffix(".0") + f" {_UNITS[power]}"


def upload_page(name: str, remaining: int | None) -> bytes:
    """
    Render the page of a link for uploading to a folder.

    :param remaining: the number of files that the link still accepts, if that is limited.
    """
    return render_page(
        "../",
        f"Send files to {name}",
        f"""<h1>Send files to <bdi>{escape(name)}</bdi></h1>
<noscript><p>This page needs JavaScript.</p></noscript>
{_upload_form(f'data-remaining="{"" if remaining is None else remaining}"', "or drop them here.")}
{script_tags("../", SCRIPT)}""",
    )


def unfinished_upload(is_used: bool) -> str:
    """
    Render the part of an ended link's page that names the missing files, if the browser remembers an upload.

    :param is_used: whether the link is only used up, and so can still confirm the files that it has received.
    """
    form = _upload_form('data-remaining="0" data-ended' + " hidden" * (not is_used), "")
    return f'<template id="unfinished">{form}</template>\n{script_tags("../", ENDED_LINK_SCRIPT)}'


def _upload_form(attributes: str, invitation: str) -> str:
    return f"""<form id="upload" {attributes}>
<label class="main" for="files">Choose files</label>
<input id="files" type="file" multiple>
<input id="folder" type="file" webkitdirectory hidden>
</form>
<p class="quiet" id="state" role="status">{invitation}</p>
<p class="quiet" id="remaining"></p>
<p class="actions" id="actions"></p>
<ul id="sent" tabindex="0" aria-label="Files"></ul>"""


def password_page(root: str, problem: str = "") -> bytes:
    """
    Render the page that prompts for a link's password.

    :param problem: the error message for the previous attempt.
    """
    alert = f'<p class="problem" role="alert">{escape(problem)}</p>' if problem else ""
    return render_page(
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


def error_page(root: str, problem: str, advice: str, more: str = "") -> bytes:
    """Render the error page of a link that cannot be used. ``more`` is HTML that follows the advice."""
    return render_page(root, problem, f'<h1>{escape(problem)}</h1>\n<p class="quiet">{escape(advice)}</p>{more}')


def render_page(root: str, title: str, content: str, layout: str = "", header: str = "") -> bytes:
    """
    Render a complete page around HTML content.

    :param layout: the CSS class of the main element.
    :param header: the HTML content beside the logo, if any.
    """
    logo = f'<img src="{asset_url(root, ICON)}" alt="" width="48" height="48">'
    return f"""<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<meta name="robots" content="noindex">
<title>{escape(title)}</title>
<link rel="icon" href="{asset_url(root, ICON)}" type="image/svg+xml">
<link rel="stylesheet" href="{asset_url(root, STYLE)}">
<link rel="stylesheet" href="{asset_url(root, NAMES_STYLE)}">
</head>
<body>
<main class="{layout}">
{f"<header>{logo}{header}</header>" if header else logo}
{content}
</main>
</body>
</html>
""".encode()
