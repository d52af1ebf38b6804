"""Changes the key for new content. Nothing is recorded until every node and the saved copy have the key."""

import os
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from callfs.cli.connect import connect
from callfs.cli.encryption.nodes import ROUTES, ask_nodes, describe
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.config.schema import Config
from callfs.encryption.key_file import load_keyring
from callfs.encryption.keys import Keyring, conflicting
from callfs.errors import Conflict, KeysUnusable
from callfs.jobs.health.arrays import is_on_other_disk
from callfs.offline.generation import NoBackup, generations, read_identity
from callfs.runtime.disk_check import require_disk
from callfs.runtime.file_status import exists
from callfs.storage.context import ENCRYPTION_CACHE_SECONDS


def recorded_fingerprints(config: Config) -> dict[int, str]:
    """Return the fingerprints of the keys that the data directory needs, if it is readable."""
    if config.backend.localfs_root_path is not None:
        with suppress(NoBackup, OSError):
            return read_identity(config.backend.localfs_root_path).fingerprints
    return {}


def require_all_keys(config: Config, path: Path) -> None:
    """
    Check that a file has the store's keys, if it is the node's key file. It may not exist yet.

    :raises KeysUnusable: it does not. A new key would hide that, and its copy might replace the last good one.
    """
    if config.encryption.key_file is None or os.path.realpath(config.encryption.key_file) != os.path.realpath(path):
        return
    needed = recorded_fingerprints(config)
    with suppress(DaemonFailure):
        needed = needed | _numbered(connect(config).get(ROUTES))
    if needed:
        (load_keyring(path) if exists(path) else Keyring(path=path)).check(needed)


def enable(config: Config, client: DaemonClient, saved_copy: Path, except_disks: bool) -> int:
    """
    Make the newest key the one for new content, and return its number.

    :raises KeysUnusable: the saved copy or a node's key file is not suitable. Nothing was changed.
    :raises DaemonFailure: a node is unavailable or failed.
    """
    if (key_file := config.encryption.key_file) is None:
        raise KeysUnusable(
            "encryption.key_file is not set; set it to the file from callfs encryption keygen, and reload the node"
        )
    require_disk(saved_copy)
    saved = load_keyring(saved_copy)
    with suppress(OSError):  # only the daemon may be able to see its key file
        if saved_copy.samefile(key_file):
            raise KeysUnusable(f"{saved_copy} is the key file itself; copy it to another disk or machine first")
    _check_place(config, saved_copy)
    fingerprints = _keys_of_nodes(config, client)
    if number := conflicting(saved.fingerprints, fingerprints):
        raise KeysUnusable(f"{saved_copy} has a different key {number}, so it is not a copy of {key_file}")
    if missing := fingerprints.keys() - saved.fingerprints:
        raise KeysUnusable(f"{saved_copy} lacks key {min(missing)}; save a new copy of {key_file}, and name that")
    if saved.fingerprints != fingerprints:
        raise KeysUnusable(f"{saved_copy} has newer keys than the nodes; install it as their key file")
    number = max(fingerprints)
    key = {"key_number": number, "fingerprint": fingerprints[number]}
    if errors := ask_nodes(config, client, "mark", key)[1]:
        raise _failure(
            "encryption is unchanged, because not all nodes could be prepared. Versions without encryption may "
            "already refuse the data directories and the bucket",
            errors,
        )
    _change(config, client, key | {"except_disks": except_disks})
    return number


def _check_place(config: Config, saved_copy: Path) -> None:
    path = Path(os.path.realpath(saved_copy))
    protected = [each for each in (config.backend.localfs_root_path, config.raft.data_dir) if each is not None]
    with suppress(OSError):
        protected += [path.parent] if generations(path.parent) else []
    for directory in protected:
        if path.is_relative_to(os.path.realpath(directory)):
            raise KeysUnusable(f"{saved_copy} is in {directory}, beside the content that it protects; move it away")


def saved_copy_warnings(copy: Path, key_file: Path, data: list[Path], backups: Path | None) -> Iterator[str]:
    """Yield the risks of the place of the saved copy."""
    if not is_on_other_disk(copy.parent, [key_file.parent, *data]):
        yield f"{copy} is not on a separate disk, so it can be lost together with the key file or the data"
    if backups is not None and not is_on_other_disk(copy.parent, [backups if exists(backups) else backups.parent]):
        yield f"{copy} may be on the same disk as the backups, so anyone who has that disk can read them"


def disable(config: Config, client: DaemonClient) -> None:
    """Store new content as plaintext. Nodes that are down follow when they start."""
    client.post(ROUTES, {})
    time.sleep(ENCRYPTION_CACHE_SECONDS)
    ask_nodes(config, client, "mark", {})


def _keys_of_nodes(config: Config, client: DaemonClient) -> dict[int, str]:
    """Make every node read its key file, and return the fingerprints if they are the same everywhere."""
    responses, errors = ask_nodes(config, client, "keys", {})
    if errors:
        raise _failure("encryption is unchanged, because not all nodes have loaded the keys", errors)
    found = {name: _numbered(response) for name, response in responses.items()}
    first = next(iter(found.values()))
    if not first or any(each != first for each in found.values()):
        texts = {
            name: ", ".join(f"key {number} is {each}" for number, each in keys.items())
            or "no key file; set encryption.key_file, and run systemctl reload callfs"
            for name, keys in found.items()
        }
        raise KeysUnusable(f"encryption is unchanged, because all nodes need the same key file:{describe(texts)}")
    return first


def _numbered(response: Any) -> dict[int, str]:
    return {int(number): each for number, each in response["fingerprints"].items()}


def _failure(text: str, errors: Mapping[str, DaemonFailure]) -> Exception:
    """Return the error for a failed step. A node responds with a conflict if it has a problem with its keys."""
    has_wrong_keys = any(each.code == Conflict.code for each in errors.values())
    return (KeysUnusable if has_wrong_keys else DaemonFailure)(f"{text}:{describe(errors)}")


def _change(config: Config, client: DaemonClient, body: dict[str, object]) -> None:
    client.post(ROUTES, body)
    time.sleep(ENCRYPTION_CACHE_SECONDS)  # every process then uses the new key
    # This lists the nodes again, so it also finds one that has registered in the meantime.
    if errors := ask_nodes(config, client, "mark", {})[1]:
        raise DaemonFailure(
            f"the key is enabled, but some nodes cannot use it; correct that first:{describe(errors)}"
        )
