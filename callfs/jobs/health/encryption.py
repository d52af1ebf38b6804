"""The check of a node's key file. It blocks."""

import stat
from collections.abc import Iterator
from contextlib import suppress

from callfs.config.schema import Config
from callfs.encryption.key_file import load_keyring
from callfs.errors import KeysUnusable
from callfs.metadata.storage.encryption import Encryption
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, warning

_SUBJECT = about(Kind.ENCRYPTION)


def check_encryption(config: Config, state: Encryption) -> list[Finding]:
    """Check that the key file still has every key of the store, and that it is not easy to take along."""
    path = config.encryption.key_file
    try:
        load_keyring(path).check(state.fingerprints)
    except KeysUnusable as error:
        step = "correct this before you stop the node, because it could not start again"
        if not state.fingerprints:
            return [warning(Code.KEY_FILE_UNUSABLE, _SUBJECT, str(error), step)]
        return [
            Finding(Code.KEY_FILE_UNUSABLE, _SUBJECT, str(error), step, Verdict.AT_RISK, alarm="encryption_key")
        ]
    if path is None:
        return []
    if not state.active:
        return [
            Finding(
                Code.ENCRYPTION_DISABLED,
                _SUBJECT,
                "new content is not encrypted",
                "to change that, run callfs encryption enable",
            )
        ]
    return list(_exposures(config, state)) or [Finding(Code.OK, _SUBJECT)]


def _exposures(config: Config, state: Encryption) -> Iterator[Finding]:
    path = config.encryption.key_file
    assert path is not None
    with suppress(OSError):  # other checks report a missing directory
        status = path.stat()
        if status.st_mode & stat.S_IROTH:
            yield warning(
                Code.KEY_FILE_EXPOSED,
                _SUBJECT,
                f"every user may read the key file {path}",
                "remove that permission",
            )
        if state.on_disks and any(each.stat().st_dev == status.st_dev for each in config.data_paths()):
            text = f"the key file {path} is on the same file system as encrypted content"
            yield Finding(
                Code.KEY_FILE_BESIDE_DATA,
                _SUBJECT,
                text,
                "to protect this disk too, keep the key file on another one",
            )
