"""The settings with which a device uses its key over WebDAV."""

import base64
import os
from urllib.parse import quote

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from msgspec import Struct

from callfs.metadata.accounts import Key
from callfs.web.qr_codes import qr_rows

_RCLONE_CIPHER_KEY = bytes.fromhex("9c935b48730a554d6bfd7c63c886a92bd390198eb8128afbf4de162b8b95f638")
"""A public constant of rclone's configuration format. An obscured password is as sensitive as a plain one."""


class DeviceSettings(Struct):
    """
    :param webdav: the WebDAV URL of the key's path.
    :param rclone: a section for rclone.conf, which contains the key.
    :param qr_code: the rows of a QR code, in which 1 is a dark module. It opens a page of the web UI that shows the
        address, the user and the key. The key is in the URL's fragment, which browsers do not send.
    """

    webdav: str
    rclone: str
    qr_code: list[str]


def device_settings(base_url: str, key: Key, token: str) -> DeviceSettings:
    """Return the settings for a device that reaches the server at ``base_url``."""
    base_url = base_url.rstrip("/")
    webdav = f"{base_url}/dav{quote(key.path.rstrip('/'))}/"
    rclone = (
        "[callfs]",
        "type = webdav",
        f"url = {webdav}",
        "vendor = owncloud",  # makes old and new versions of rclone send modification times and checksums
        f"user = {key.user}",
        f"pass = {_obscure(token)}",
    )
    return DeviceSettings(webdav, "\n".join(rclone), qr_rows(f"{base_url}/#device?key={token}"))


def _obscure(password: str) -> str:
    """Encode a password for rclone.conf. A browser cannot do this over plain HTTP, where it lacks WebCrypto."""
    nonce = os.urandom(16)
    encryptor = Cipher(algorithms.AES(_RCLONE_CIPHER_KEY), modes.CTR(nonce)).encryptor()
    obscured = nonce + encryptor.update(password.encode()) + encryptor.finalize()
    return base64.urlsafe_b64encode(obscured, padded=False).decode()
