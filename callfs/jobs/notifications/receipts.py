"""
What each receiver has been told, and the file that keeps it. Times are in seconds since the epoch.

The file is ``.notifications`` in the data directory, or else in ``$LOGS_DIRECTORY`` or ``$RUNTIME_DIRECTORY``. A
daemon that can write it nowhere does not report a failed start. Diskless nodes use the metadata store.
"""

import hashlib
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from callfs.config.schema import Config
from callfs.config.secret import Secret
from callfs.jobs.health.last_backup import record_directory
from callfs.runtime.durable_files import replace_durably

_RESERVED_BYTES = 16 * 1024


class Receipt(msgspec.Struct, frozen=True):
    """
    The state of one receiver.

    :param version: rises with each change. Of two receipts, the one with the higher version applies.
    :param sent_at: the time of the last delivered message.
    :param problems: by topic, the signatures of the problems that were reported, and not yet reported as resolved.
    :param resolved_at: when a topic was last reported as resolved. One that is also in ``problems`` is flapping.
    :param failures: the number of failed attempts since the last delivery.
    :param error: why the last of them failed.
    :param missed: the topics of those attempts.
    """

    version: int = 0
    sent_at: float = 0.0
    problems: dict[str, frozenset[str]] = {}
    resolved_at: dict[str, float] = {}
    failures: int = 0
    failed_at: float = 0.0
    error: str = ""
    missed: frozenset[str] = frozenset()


class Saved(msgspec.Struct, frozen=True):
    """
    The content of the file.

    :param receipts: by :func:`receiver_id`.
    :param peers: the URL of each other node, for a start during an outage of the metadata store.
    """

    receipts: dict[str, Receipt] = {}
    peers: dict[str, str] = {}


def receiver_id(url: Secret) -> str:
    """Return the key of a receiver's receipt. It is too short to confirm a guess of a strong secret."""
    return hashlib.sha256(url.reveal().encode()).hexdigest()[:8]


def merge(ours: Mapping[str, Receipt], theirs: Mapping[str, Receipt]) -> dict[str, Receipt]:
    """Return the newer receipt for each receiver in ``ours``."""
    return {
        key: max(own, theirs.get(key, own), key=lambda each: (each.version, each.sent_at, each.failed_at))
        for key, own in ours.items()
    }


def receipts_paths(config: Config) -> list[Path]:
    """Return the places for the file, best first. Those from systemd serve if the data disk does not."""
    directories = [os.environ.get(name, "").partition(":")[0] for name in ("LOGS_DIRECTORY", "RUNTIME_DIRECTORY")]
    return [Path(each, ".notifications") for each in (record_directory(config), *directories) if each]


def read_saved(paths: Sequence[Path]) -> Saved:
    """Merge the files. A missing or damaged one counts as empty, which may repeat a message. This call blocks."""
    saved = Saved()
    for path in paths:
        with suppress(OSError, ValueError, msgspec.MsgspecError):
            found = msgspec.json.decode(path.read_bytes(), type=Saved)
            saved = Saved(found.receipts | merge(saved.receipts, found.receipts), found.peers or saved.peers)
    return saved


def write_saved(paths: Sequence[Path], saved: Saved) -> bool:
    """Write the file in the first place that allows it, and return whether one did. This call blocks."""
    data = msgspec.json.encode(saved).ljust(_RESERVED_BYTES)
    for index, path in enumerate(paths):
        if _write(path, data):
            for outdated in set(paths[index:]) - {path}:  # it would apply again if this disk failed
                with suppress(OSError):
                    outdated.unlink()
            return True
    return False


def _write(path: Path, data: bytes) -> bool:
    with suppress(OSError):
        status = path.parent.stat()
        replace_durably(path, data, owner=(status.st_uid, status.st_gid) if os.geteuid() == 0 else None)
        return True
    # A full disk still allows overwriting the blocks that the padding has reserved.
    with suppress(OSError), open(os.open(path, os.O_WRONLY | os.O_NOFOLLOW), "wb") as file:
        file.write(data)
        file.truncate()
        os.fsync(file.fileno())
        return True
    return False
