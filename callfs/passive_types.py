"""The media types that browsers only display or play, and that therefore need no sandbox."""

import re
from functools import lru_cache

# A list of known types, because a prefix would also match XML (image/svg+xml) and playlists, which load other URLs.
_SUBTYPES = {
    "application": "pdf ogg",
    "image": "apng avif bmp gif heic heif jpeg jpg jxl png tiff vnd.microsoft.icon webp x-icon",
    "audio": "aac flac m4a mp3 mp4 mpeg ogg opus vnd.wave wav wave webm x-aac x-flac x-m4a x-matroska x-wav",
    "video": "3gpp matroska mp4 mpeg ogg quicktime webm x-m4v x-matroska",
}
_PASSIVE = frozenset(f"{kind}/{name}" for kind, names in _SUBTYPES.items() for name in names.split())
_CODECS = re.compile(r'; ?codecs="[A-Za-z0-9., -]*"\Z')  # without a slash, no entry can be a media type


@lru_cache(maxsize=256)
def is_passive(content_type: str | None) -> bool:
    """Return whether a ``Content-Type`` is passive. A list never is, because browsers use its last entry."""
    if content_type is None or "," in _CODECS.sub("", content_type):
        return False
    return content_type.partition(";")[0].strip(" \t").lower() in _PASSIVE
