"""
Reads the static files of the web UI, and gives them URLs that browsers can cache forever.

Those URLs start with a digest of all files, the *version*. Only the pages themselves are revalidated, so an upgrade
takes effect with the next page load. The index page also announces every module that the UI needs to start.
Otherwise, a browser would take a round trip for each level of imports.
"""

import gzip
import hashlib
import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path

from callfs.runtime import pinned_files

INDEX_FILE = "index.html"
ENDED_LINK_SCRIPT = "uploads/ended-link.js"
NAMES_STYLE = "common/short-names.css"
_ENTRY_MODULE = "app.js"
_CONTENT_TYPES = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".png": "image/png",
    ".webmanifest": "application/manifest+json",
    ".svg": "image/svg+xml",
    ".txt": "text/plain; charset=utf-8",
}
_STATIC_IMPORT = re.compile(r'\b(?:import|from)\s*"(\.\.?/[^"]+\.js)"')
# An installed web app is identified by the URL of its manifest, so that keeps its URL.
_INDEX_URL = re.compile(r'"page/(?!manifest)([^"]+)"')


@dataclass(frozen=True)
class PageFile:
    """A static file of the web UI."""

    content: bytes
    content_type: str

    @cached_property
    def etag(self) -> str:
        """An entity tag derived from the content."""
        return f'"{hashlib.sha256(self.content).hexdigest()[:16]}"'

    @cached_property
    def compressed(self) -> PageFile | None:
        """The file in gzip format, or ``None`` if that is hardly smaller."""
        content = gzip.compress(self.content, 6, mtime=0)
        return PageFile(content, self.content_type) if len(content) < 0.9 * len(self.content) else None


def page_files() -> dict[str, PageFile]:
    """Return all files of the web UI, keyed by their path below ``/page/``."""
    files = _read("static")
    return {**files, INDEX_FILE: _index_page(files)}


def link_files() -> dict[str, PageFile]:
    """Return the assets of the link page: its own files, and those that it shares with the web UI."""
    own, static = _read("link"), _read("static")
    imported = [
        name for module in (*own, ENDED_LINK_SCRIPT) for name in imported_modules(module, {**static, **own})
    ]
    shared = ("icon.svg", NAMES_STYLE, ENDED_LINK_SCRIPT, *imported)
    return {**own, **{name: static[name] for name in shared if name in static}}


@cache
def version() -> str:
    """Return the first segment of the versioned URLs, which changes whenever any file does."""
    tags = [f"{name} {file.etag}" for directory in ("static", "link") for name, file in _read(directory).items()]
    return "v-" + hashlib.sha256("\n".join(sorted(tags)).encode()).hexdigest()[:12]


def is_version(segment: str) -> bool:
    """Return whether a segment of a URL is the version of this release or of another one."""
    return re.fullmatch("v-[0-9a-f]{12}", segment) is not None


def asset_url(root: str, name: str) -> str:
    """
    Return the versioned URL of a file.

    :param root: the URL of the server's root, relative to the page.
    """
    return f"{root}page/{version()}/{name}"


def script_tags(root: str, module: str) -> str:
    """Return the HTML that loads a module of the link page, and requests its imports at the same time."""
    preloads = _preload_tags(root, module, {**_read("static"), **_read("link")})
    return f'{preloads}<script src="{asset_url(root, module)}" type="module"></script>'


def imported_modules(module: str, files: Mapping[str, PageFile]) -> list[str]:
    """Return the modules that a module imports statically, directly or not."""
    found = [module]
    for name in found:
        found += [each for each in _direct_imports(name, files[name]) if each not in found]
    return found[1:]


@cache
def _direct_imports(name: str, file: PageFile) -> list[str]:
    if not name.endswith(".js"):
        return []
    specifiers = dict.fromkeys(_STATIC_IMPORT.findall(file.content.decode()))
    return [posixpath.normpath(posixpath.join(posixpath.dirname(name), each)) for each in specifiers]


def _preload_tags(root: str, module: str, files: Mapping[str, PageFile]) -> str:
    urls = (asset_url(root, name) for name in imported_modules(module, files))
    return "".join(f'<link rel="modulepreload" href="{url}">\n' for url in urls)


def _index_page(files: Mapping[str, PageFile]) -> PageFile:
    source = files[INDEX_FILE]
    page = _INDEX_URL.sub(lambda found: f'"{asset_url("", found[1])}"', source.content.decode())
    page = page.replace("</head>", _preload_tags("", _ENTRY_MODULE, files) + "</head>")
    return PageFile(page.encode(), source.content_type)


@cache
def _read(directory: str) -> Mapping[str, PageFile]:
    root = Path(__file__).parent / directory
    return {
        path.relative_to(root).as_posix(): PageFile(pinned_files.read(str(path)), _CONTENT_TYPES[path.suffix])
        for path in map(Path, pinned_files.files_below(str(root)))
        if path.suffix in _CONTENT_TYPES
    }
