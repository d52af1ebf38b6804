"""
The media types of file names.

The table is built in, because those of the system and of Python differ between machines. A rename consults it
inside a metadata command, so it must be equal on all Raft nodes: change it only together with the format.
"""

_OFFICE = "vnd.openxmlformats-officedocument"
_OPEN_DOCUMENT = "vnd.oasis.opendocument"
_EXTENSIONS = {
    "application": {
        "atom+xml": "atom",
        "dash+xml": "mpd",
        "dicom": "dcm",
        "epub+zip": "epub",
        "geo+json": "geojson",
        "gpx+xml": "gpx",
        "gzip": "gz tgz svgz",
        "java-archive": "jar",
        "json": "json",
        "ld+json": "jsonld",
        "manifest+json": "webmanifest",
        "msword": "doc dot",
        "ogg": "ogx",
        "pdf": "pdf",
        "postscript": "ps eps ai",
        "rss+xml": "rss",
        "rtf": "rtf",
        "sql": "sql",
        "toml": "toml",
        "vnd.android.package-archive": "apk",
        "vnd.apache.parquet": "parquet",
        "vnd.apple.mpegurl": "m3u8",
        "vnd.debian.binary-package": "deb",
        "vnd.google-earth.kml+xml": "kml",
        "vnd.google-earth.kmz": "kmz",
        "vnd.ms-excel": "xls",
        "vnd.ms-fontobject": "eot",
        "vnd.ms-powerpoint": "ppt pps",
        f"{_OPEN_DOCUMENT}.graphics": "odg",
        f"{_OPEN_DOCUMENT}.presentation": "odp",
        f"{_OPEN_DOCUMENT}.spreadsheet": "ods",
        f"{_OPEN_DOCUMENT}.text": "odt",
        f"{_OFFICE}.presentationml.presentation": "pptx",
        f"{_OFFICE}.spreadsheetml.sheet": "xlsx",
        f"{_OFFICE}.wordprocessingml.document": "docx",
        "vnd.rar": "rar",
        "wasm": "wasm",
        "x-7z-compressed": "7z",
        "x-bzip2": "bz2",
        "x-rpm": "rpm",
        "x-sh": "sh",
        "x-subrip": "srt",
        "x-tar": "tar",
        "x-xz": "xz",
        "xhtml+xml": "xhtml",
        "xml": "xml xsl",
        "yaml": "yaml yml",
        "zip": "zip",
        "zstd": "zst",
    },
    "audio": {
        "aac": "aac",
        "flac": "flac",
        "midi": "mid midi",
        "mp4": "m4a m4b",
        "mpeg": "mp3 mp2",
        "mpegurl": "m3u",
        "ogg": "ogg oga opus",
        "wav": "wav",
        "webm": "weba",
        "x-aiff": "aif aiff",
        "x-matroska": "mka",
    },
    "font": {"otf": "otf", "ttf": "ttf", "woff": "woff", "woff2": "woff2"},
    "image": {
        "apng": "apng",
        "avif": "avif",
        "bmp": "bmp",
        "gif": "gif",
        "heic": "heic",
        "heif": "heif",
        "jp2": "jp2",
        "jpeg": "jpg jpeg jpe jfif",
        "jxl": "jxl",
        "png": "png",
        "svg+xml": "svg",
        "tiff": "tif tiff",
        "vnd.adobe.photoshop": "psd",
        "vnd.microsoft.icon": "ico",
        "webp": "webp",
    },
    "message": {"rfc822": "eml"},
    "model": {"gltf+json": "gltf", "gltf-binary": "glb", "stl": "stl"},
    "text": {
        "calendar": "ics",
        "css": "css",
        "csv": "csv",
        "html": "html htm",
        "javascript": "js mjs cjs",
        "markdown": "md markdown",
        "plain": "txt text log c h",
        "tab-separated-values": "tsv",
        "vcard": "vcf",
        "vtt": "vtt",
        "x-python": "py",
        "x-rst": "rst",
    },
    "video": {
        "3gpp": "3gp",
        "iso.segment": "m4s",
        "matroska": "mkv",
        "mp2t": "ts m2ts",
        "mp4": "mp4",
        "mpeg": "mpg mpeg",
        "ogg": "ogv",
        "quicktime": "mov",
        "vnd.avi": "avi",
        "webm": "webm",
        "x-flv": "flv",
        "x-m4v": "m4v",
        "x-ms-wmv": "wmv",
    },
}
_TYPES = {
    extension: f"{kind}/{subtype}"
    for kind, subtypes in _EXTENSIONS.items()
    for subtype, extensions in subtypes.items()
    for extension in extensions.split()
}


def type_of_name(path: str) -> str | None:
    """Return the media type that the extension of a path stands for, or ``None`` if it is unknown."""
    stem, _, extension = path.rpartition("/")[2].rpartition(".")
    return _TYPES.get(extension.lower()) if stem else None
