"""
Renders the pages of a shared file and a shared directory. See :mod:`callfs.web.ui.link_page` for the conventions.

Without JavaScript, a picture or video opens on a page of its own. ``link/gallery.js`` opens it in a viewer instead.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from html import escape
from urllib.parse import quote

from callfs import paths
from callfs.fs.thumbnails.types import LARGE, MAX_SOURCE_BYTES, SQUARE
from callfs.model import Inode
from callfs.web.ui.assets import script_tags
from callfs.web.ui.link_page import render_page, size_text
from callfs.web.ui.ordering import Ordering

VIEWER_SCRIPT, PREVIEWS_SCRIPT = "gallery.js", "previews.js"
IMAGE, VIDEO, AUDIO = "image", "video", "audio"

_EXTENSIONS = {
    IMAGE: re.compile(r"\.(jpe?g|png|gif|webp|avif|bmp|hei[cf]|hif|tiff?)\Z", re.IGNORECASE),
    VIDEO: re.compile(r"\.(mp4|m4v|mov|webm)\Z", re.IGNORECASE),
    AUDIO: re.compile(r"\.(mp3|m4a|aac|ogg|opus|flac|wav)\Z", re.IGNORECASE),
}
_IMAGE_TYPES = re.compile(r"image/(jpeg|png|gif|webp|avif|bmp|hei[cf]|tiff|svg\+xml)")
_PDF = re.compile(r"(\.|\Aapplication/)pdf\Z", re.IGNORECASE)
_SAFARI_ONLY = re.compile(r"[./](hei[cf]|hif|tiff?)\Z", re.IGNORECASE)
_MAY_HAVE_PAGES = re.compile(r"[./]tiff?\Z", re.IGNORECASE)
_MAY_BE_ANIMATED = re.compile(r"[./](gif|webp|avif)\Z", re.IGNORECASE)
_SYSTEM_FILE = re.compile(r"\._.*|\.DS_Store|Thumbs\.db|desktop\.ini", re.IGNORECASE | re.DOTALL)
_MAX_ORIGINAL_BYTES = 8 << 20
"""The largest original that stands in for a missing thumbnail in a tile."""
_ORIGINAL = "?embedded=true"
_NO_PREVIEW = "No preview is available for this file."
_ICONS = {
    IMAGE: "M4 5h16v14H4zM4 16l5-5 4 4 2-2 5 5M15.5 9h.01",
    VIDEO: "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18zM10 8.5v7l5.5-3.5z",
    AUDIO: "M9 17V6l10-2v11M9 17a2.5 2.5 0 1 1-5 0 2.5 2.5 0 0 1 5 0zM19 15a2.5 2.5 0 1 1-5 0 2.5 2.5 0 0 1 5 0z",
    "folder": "M3 6h6l2 2h10v11H3z",
    "file": "M6 3h8l4 4v14H6zM14 3v4h4",
    "download": "M12 4v11M7 11l5 5 5-5M5 20h14",
    "previous": "M15 5l-7 7 7 7",
    "next": "M9 5l7 7-7 7",
    "close": "M6 6l12 12M18 6L6 18",
}


@dataclass(frozen=True, kw_only=True)
class Presentation:
    """
    The options of a page.

    :param root: the URL of the server's root, relative to the page.
    :param has_thumbnails: whether the node generates thumbnails.
    :param shows_media: whether to load pictures and to show players.
    :param offers_previews: whether to show a button that turns ``shows_media`` on.
    :param note: a sentence about the link's remaining uses. It is empty if transfers are not counted.
    :param ordering: the order of a directory's entries, which the links to other pages keep.
    """

    root: str
    has_thumbnails: bool
    shows_media: bool = True
    offers_previews: bool = False
    note: str = ""
    ordering: Ordering = field(default_factory=Ordering)


@dataclass(frozen=True)
class Batch:
    """
    The entries of a directory that are sorted together, and the part of them that a page shows.

    :param cursor: the cursor at which the entries begin, unless they are the directory's first.
    :param next_cursor: the cursor of the next batch, if there is one.
    :param offset: the number of sorted entries on earlier pages.
    :param limit: the number of entries on a page.
    """

    entries: Sequence[Inode]
    cursor: str | None
    next_cursor: str | None
    offset: int
    limit: int

    @property
    def shown(self) -> Sequence[Inode]:
        """The entries on the page."""
        return self.entries[self.offset : self.offset + self.limit]

    @property
    def next_parameters(self) -> list[str]:
        """The query parameters of the next page. The last page has none."""
        if (end := self.offset + self.limit) < len(self.entries):
            return [f"cursor={self.cursor}"] * bool(self.cursor) + [f"offset={end}"]
        return [f"cursor={self.next_cursor}"] * bool(self.next_cursor)


@dataclass(frozen=True)
class Trail:
    """
    The location of an entry in a shared directory.

    :param url: the URL of the shared directory, with a trailing slash.
    :param names: the names of the shared directory and of its descendants down to the entry.
    """

    url: str
    names: Sequence[str]

    def directory_url(self, depth: int) -> str:
        """Return the URL of the directory with this index in ``names``."""
        return self.url + "".join(f"{quote(name)}/" for name in self.names[1 : depth + 1])


def media_kind(inode: Inode) -> str | None:
    """Return how a browser can present a file, if at all. Many clients store no content type."""
    if inode.is_directory:
        return None
    media_type = _media_type(inode)
    if _IMAGE_TYPES.fullmatch(media_type):
        return IMAGE
    if media_type.startswith((f"{VIDEO}/", f"{AUDIO}/")):
        return media_type.partition("/")[0]
    return next((kind for kind, pattern in _EXTENSIONS.items() if pattern.search(inode.path)), None)


def has_picture(inode: Inode, has_thumbnails: bool) -> bool:
    """Return whether a page with previews loads a picture for a file: an image, or the first page of a PDF."""
    if (kind := media_kind(inode)) is not None:
        return kind == IMAGE
    return has_thumbnails and not inode.is_directory and _has_format(_PDF, inode) and inode.size <= MAX_SOURCE_BYTES


def is_system_file(inode: Inode) -> bool:
    """Return whether an entry holds only the bookkeeping of macOS, Windows or the former bisync recipe."""
    name = paths.name(inode.path)
    if inode.is_directory:
        return name == ".sync-markers"
    return _SYSTEM_FILE.fullmatch(name) is not None


def file_page(options: Presentation, inode: Inode, trail: Trail | None) -> bytes:
    """Render the page of a file. ``trail`` is ``None`` unless the file is in a shared directory."""
    name, kind = paths.name(inode.path), media_kind(inode)
    media = notice = ""
    if options.shows_media and kind == IMAGE:
        source, *others = _view_queries(options, inode)
        fallback = f' data-fallback="{others[0]}"' if others else ""
        media = f'<img class="media" src="{source}"{fallback}{_format_attribute(inode)} alt="{escape(name)}">'
    elif options.shows_media and kind is not None:
        preload = "none" if options.note else "metadata"
        media = f'<{kind} class="media" src="?embedded=true" controls playsinline preload="{preload}"></{kind}>'
    elif options.shows_media and _has_thumbnail(options, inode):
        media = f'<img class="media document" src="?thumbnail={LARGE}" alt="The first page">'
        notice = "This is only the first page. Download the file to read all of it."
    elif options.shows_media:
        notice = _NO_PREVIEW
    offer = '<a class="other" href="?preview=true">Show preview</a>' * options.offers_previews
    content = f"""{_navigation(options, trail)}
<h1><bdi>{escape(name)}</bdi></h1>
<p>{size_text(inode.size)}</p>
{media}{script_tags(options.root, PREVIEWS_SCRIPT) if media else ""}
<p id="notice" role="status" data-otherwise="{_NO_PREVIEW}">{notice}</p>
<p class="actions"><a class="main" href="?download=true">Download</a> {offer}</p>
<p class="quiet">{escape(options.note)}</p>"""
    return render_page(options.root, name, content, layout="wide" if media and kind != AUDIO else "")


def directory_page(options: Presentation, trail: Trail, batch: Batch) -> bytes:
    """Render one page of a directory. Pictures, PDFs and videos form a grid above the table of other files."""
    here, entries = trail.directory_url(len(trail.names) - 1), batch.shown
    has_grid = options.shows_media and any(_is_tile(options, each) for each in entries)
    folders, tiles, rows = [], [], []
    for entry in entries:
        if has_grid and entry.is_directory:
            folders.append(_folder(options, here, entry))
        elif has_grid and _is_tile(options, entry):
            tiles.append(_tile(options, here, entry))
        else:
            rows.append(_row(options, here, entry))
    table = f"""{"<h2>Other files</h2>" * has_grid}<table>
<thead><tr><th scope="col">Name</th><th scope="col">Size</th><th scope="col">Modified</th></tr></thead>
<tbody>{"".join(rows)}</tbody>
</table>"""
    has_media = any(map(media_kind, entries))
    offer = f'<a class="other" href="{_query(options, "preview=true")}">Show previews</a>'
    more = (
        f'<p><a class="other" rel="next" href="{here}{_query(options, *batch.next_parameters)}">Next page</a></p>'
    )
    header = f"""<div>{_navigation(options, trail)}
<h1><bdi>{escape(trail.names[-1])}</bdi></h1>
<p class="quiet">{_summary(batch)}</p></div>
{offer if options.offers_previews else ""}
<a class="main" href="{here}?archive=zip&amp;download=true">Download all as ZIP</a>"""
    content = f"""{f'<p class="quiet">{escape(options.note)}</p>' if options.note else ""}
{f'<ul class="folders" aria-label="Folders">{"".join(folders)}</ul>' if folders else ""}
{f'<ul class="grid">{"".join(tiles)}</ul>{script_tags(options.root, PREVIEWS_SCRIPT)}' if tiles else ""}
{table if rows else ""}
{more if batch.next_parameters else ""}
{_viewer(options) if has_media and options.shows_media else ""}"""
    return render_page(options.root, trail.names[-1], content, layout="folder", header=header)


def _summary(batch: Batch) -> str:
    """Count the entries. The size is stated with the files, because it does not include the subdirectories."""
    sizes = [each.size for each in batch.entries if not each.is_directory]
    files, folders = len(sizes), len(batch.entries) - len(sizes)
    parts = [f"{files:,} file{'s' * (files > 1)} ({size_text(sum(sizes))})"] * bool(files)
    parts += [f"{folders:,} folder{'s' * (folders > 1)}"] * bool(folders)
    if batch.cursor or batch.next_cursor:
        return f"{', plus '.join(parts) or 'Nothing'} in this part of the folder"
    return ", plus ".join(parts) or "This folder is empty."


def _navigation(options: Presentation, trail: Trail | None) -> str:
    if trail is None or len(trail.names) < 2:
        return ""
    links = " / ".join(
        f'<a href="{trail.directory_url(depth)}{_query(options)}"><bdi>{escape(name)}</bdi></a>'
        for depth, name in enumerate(trail.names[:-1])
    )
    return f'<nav aria-label="Parent folders">{links} /</nav>'


def _row(options: Presentation, directory_url: str, entry: Inode) -> str:
    name, kind = paths.name(entry.path), media_kind(entry)
    url, size = directory_url + quote(name), size_text(entry.size)
    if entry.is_directory:
        target, size, kind = f'href="{url}/{_query(options)}"', "Folder", "folder"
    elif kind is not None and options.shows_media:
        target = _viewer_link(options, url, entry)
    else:
        target = f'href="{url}?download=true"'
    day = (datetime.fromtimestamp(0, UTC) + timedelta(microseconds=entry.mtime)).date().isoformat()
    link = f"{_icon(kind or 'file')}<a {target}><bdi>{escape(name)}</bdi></a>"
    return f'\n<tr><th scope="row"><div>{link}</div></th><td>{size}</td><td><time>{day}</time></td></tr>'


def _folder(options: Presentation, directory_url: str, entry: Inode) -> str:
    name = paths.name(entry.path)
    url = f"{directory_url}{quote(name)}/{_query(options)}"
    return f'\n<li><a href="{url}">{_icon("folder")}<bdi class="short">{escape(name)}</bdi></a></li>'


def _is_tile(options: Presentation, entry: Inode) -> bool:
    return has_picture(entry, options.has_thumbnails) or media_kind(entry) == VIDEO


def _tile(options: Presentation, directory_url: str, entry: Inode) -> str:
    name, kind = paths.name(entry.path), media_kind(entry)
    url, image = directory_url + quote(name), ""
    # A link with limited uses spends them only on thumbnails, and on what the visitor opens.
    original = "" if options.note else url + _ORIGINAL
    stands_in = (
        original and kind == IMAGE and entry.size <= _MAX_ORIGINAL_BYTES and not _has_format(_SAFARI_ONLY, entry)
    )
    if _has_thumbnail(options, entry):
        fallback = f' data-original="{original}"' if stands_in else ""
        image = f'<img src="{url}?thumbnail={SQUARE}"{fallback} alt="" loading="lazy">'
    elif stands_in and _is_vector(entry):
        image = f'<img src="{original}" alt="" loading="lazy">'
    poster = f' data-video="{original}"' if original and kind == VIDEO else ""
    target = _viewer_link(options, url, entry) if kind else f'href="{url}?download=true"'
    return f"""
<li><a {target}><span class="picture"{poster}>{_icon(kind or "file")}{image}</span>
<bdi class="short" title="{escape(name)}">{escape(name)}</bdi></a>
<span class="quiet">{size_text(entry.size)}</span>
<a class="tool" href="{url}?download=true" aria-label="Download {escape(name)}">{_icon("download")}</a></li>"""


def _viewer_link(options: Presentation, url: str, entry: Inode) -> str:
    """Return the attributes of a link to a file's page, with the data that the viewer needs."""
    queries = " ".join(_view_queries(options, entry))
    data = f'data-kind="{media_kind(entry)}" data-view="{queries}"{_format_attribute(entry)}'
    return f'href="{url}{_query(options, "preview=true")}" {data}'


def _format_attribute(inode: Inode) -> str:
    """Return the attribute with the format of a picture, if ``files/preview-gaps.js`` needs to know it."""
    if _is_vector(inode):
        return ' data-format="vector"'
    return ' data-format="paged"' if _has_format(_MAY_HAVE_PAGES, inode) else ""


def _viewer(options: Presentation) -> str:
    return f"""<dialog id="viewer" aria-labelledby="viewer-name"{" data-counted" * bool(options.note)}>
<header><h2 id="viewer-name" aria-live="polite"><bdi class="short"></bdi></h2><span id="viewer-position"></span>
<a class="tool" id="viewer-download" aria-label="Download">{_icon("download")}</a>
<button class="tool" id="viewer-close" aria-label="Close" autofocus>{_icon("close")}</button></header>
<div id="stage"></div>
<div id="viewer-notice" role="alert" hidden><p></p><a class="other" id="viewer-instead">Download the file</a></div>
<button class="tool" id="viewer-previous" aria-label="Previous">{_icon("previous")}</button>
<button class="tool" id="viewer-next" aria-label="Next">{_icon("next")}</button>
</dialog>
{script_tags(options.root, VIEWER_SCRIPT)}"""


def _query(options: Presentation, *parameters: str) -> str:
    """Return the query of another page. It keeps the order, and keeps the previews of a limited link on."""
    previews = ["preview=true"] * bool(options.note and options.shows_media)
    everything = dict.fromkeys([*parameters, *previews, *options.ordering.parameters])
    return "?" + "&amp;".join(everything) if everything else ""


def _view_queries(options: Presentation, inode: Inode) -> list[str]:
    """Return the queries to try for showing a file, the best one first. A thumbnail is never animated."""
    rendition = f"?thumbnail={LARGE}"
    if not _has_thumbnail(options, inode):
        return [_ORIGINAL]
    if options.note and _has_format(_SAFARI_ONLY, inode):
        return [rendition]  # the original would be a use, although only Safari can show it
    return [_ORIGINAL, rendition] if _has_format(_MAY_BE_ANIMATED, inode) else [rendition, _ORIGINAL]


def _has_thumbnail(options: Presentation, inode: Inode) -> bool:
    is_decodable = has_picture(inode, options.has_thumbnails) and not _is_vector(inode)
    return options.has_thumbnails and is_decodable and inode.size <= MAX_SOURCE_BYTES


def _is_vector(inode: Inode) -> bool:
    return _media_type(inode) == "image/svg+xml"


def _has_format(pattern: re.Pattern[str], inode: Inode) -> bool:
    return bool(pattern.search(_media_type(inode)) or pattern.search(inode.path))


def _media_type(inode: Inode) -> str:
    return (inode.content_type or "").partition(";")[0].strip().lower()


def _icon(name: str) -> str:
    return f'<svg viewBox="0 0 24 24" aria-hidden="true"><path d="{_ICONS[name]}"/></svg>'
