"""
The pages of a download link.

Opening a page never counts as a use. A link with a limited number of uses therefore shows pictures only after the
visitor has asked for previews.
"""

from collections.abc import Sequence
from urllib.parse import quote

from callfs import paths
from callfs.fs.types import FoundLink
from callfs.model import UNLIMITED_USES, Inode
from callfs.web.links.gate import html_response, ordering_of, site_root, wants_previews
from callfs.web.messages import Request, Response
from callfs.web.ui import gallery

SPARE_USES = 10
"""The number of uses that must remain for downloads if all previews of a page are loaded."""


def directory_page(request: Request, found: FoundLink, batch: gallery.Batch, has_thumbnails: bool) -> Response:
    """Return the page that lists a directory."""
    options = _presentation(request, found, batch.shown, has_thumbnails, is_free=False)
    return html_response(gallery.directory_page(options, _trail(request, found), batch))


def file_page(request: Request, found: FoundLink, inode: Inode, has_thumbnails: bool) -> Response:
    """Return the page that shows a file and its download button."""
    # A player loads nothing until it is started.
    is_free = not gallery.has_picture(inode, has_thumbnails) and not found.inode.is_directory
    options = _presentation(request, found, [inode], has_thumbnails, is_free)
    trail = _trail(request, found) if found.inode.is_directory else None
    return html_response(gallery.file_page(options, inode, trail))


def _trail(request: Request, found: FoundLink) -> gallery.Trail:
    names = [paths.name(found.inode.path) or "Files", *filter(None, request.path.split("/"))]
    return gallery.Trail(f"{site_root(request)}download/{quote(request.captured['token'])}/", names)


def _presentation(
    request: Request, found: FoundLink, entries: Sequence[Inode], has_thumbnails: bool, is_free: bool
) -> gallery.Presentation:
    """
    Decide how to present entries through a link.

    :param is_free: whether a page that shows the media transfers nothing when it is opened.
    """
    terms, root, ordering = found.link.terms, site_root(request), ordering_of(request)
    if terms.max_uses == UNLIMITED_USES:
        return gallery.Presentation(root=root, has_thumbnails=has_thumbnails, ordering=ordering)
    remaining, kinds = terms.max_uses - terms.uses, [gallery.media_kind(each) for each in entries]
    pictures = sum(gallery.has_picture(each, has_thumbnails) for each in entries)
    has_previews = pictures > 0 or any(kinds)
    can_afford = remaining >= pictures + SPARE_USES
    shows_media = can_afford and (wants_previews(request) or is_free)
    note = "This link can be used once." if remaining == 1 else f"This link can be used {remaining:,} more times."
    note += " Each download of a file or a ZIP archive is one use." * found.inode.is_directory
    note += " Each preview is one use." * (can_afford and has_previews)
    if gallery.IMAGE in kinds and not can_afford and found.inode.is_directory:
        note += (
            " Pictures are not shown, because each would be a use too. For a gallery, ask for an unlimited link."
        )
    return gallery.Presentation(
        root=root,
        has_thumbnails=has_thumbnails,
        shows_media=shows_media,
        offers_previews=has_previews and can_afford and not shows_media,
        note=note,
        ordering=ordering,
    )
