"""Masks the password in a URL."""

from urllib.parse import urlsplit


def without_password(url: str) -> str:
    """Return a URL with its password masked. A user name without a password is a token, and is masked too."""
    userinfo = urlsplit(url).netloc.rpartition("@")[0]
    user, colon, password = userinfo.partition(":")
    return url.replace(f"{userinfo}@", f"{user}:***@" if colon and password else "***@", 1) if userinfo else url
