"""Changes the key for new content. Nothing is recorded until every node and the saved copy have the key."""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path

from callfs.cli.encryption.nodes import ROUTES, ask_nodes, describe
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.config.schema import Config
from callfs.encryption.key_file import load_keyring
from callfs.errors import KeysUnusable
from callfs.storage.context import ENCRYPTION_CACHE_SECONDS


def enable(config: Config, client: DaemonClient, saved_copy: Path, except_disks: bool) -> int:
    """
    Make the newest key the one for new content, and return its number.

    :raises KeysUnusable: the saved copy or a node's key file is not suitable. Nothing was changed.
    :raises DaemonFailure: a node is unavailable or failed.
    """
    if (key_file := config.encryption.key_file) is None:
        raise KeysUnusable("encryption.key_file is not set; run callfs encryption keygen, and follow its advice")
    saved = load_keyring(saved_copy)
    with suppress(OSError):  # only the daemon may be able to see its key file
        if saved_copy.samefile(key_file):
            raise KeysUnusable(f"{saved_copy} is the key file itself; copy it to another disk or machine first")
    fingerprints = _keys_of_nodes(config, client)
    saved.check(fingerprints, "a saved copy")
    if saved.fingerprints != fingerprints:
        raise KeysUnusable(f"{saved_copy} has newer keys than the nodes; install it as their key file")
    number = max(fingerprints)
    key = {"key_number": number, "fingerprint": fingerprints[number]}
    if errors := ask_nodes(config, client, "mark", key)[1]:
        raise DaemonFailure(
            "encryption is unchanged, because not all nodes could be prepared. Versions without encryption may "
            f"already refuse the data directories and the bucket:{describe(errors)}"
        )
    _change(config, client, key | {"except_disks": except_disks})
    return number


def disable(config: Config, client: DaemonClient) -> None:
    """Store new content as plaintext. Nodes that are down follow when they start."""
    client.post(ROUTES, {})
    time.sleep(ENCRYPTION_CACHE_SECONDS)
    ask_nodes(config, client, "mark", {})


def _keys_of_nodes(config: Config, client: DaemonClient) -> dict[int, str]:
    """Make every node read its key file, and return the fingerprints if they are the same everywhere."""
    responses, errors = ask_nodes(config, client, "keys", {})
    if errors:
        raise DaemonFailure(
            f"encryption is unchanged, because not all nodes have loaded the keys:{describe(errors)}"
        )
    found = {
        name: {int(number): each for number, each in response["fingerprints"].items()}
        for name, response in responses.items()
    }
    first = next(iter(found.values()))
    if not first or any(each != first for each in found.values()):
        texts = {
            name: ", ".join(f"key {number} is {each}" for number, each in keys.items())
            or "no key file; set encryption.key_file, and run systemctl reload callfs"
            for name, keys in found.items()
        }
        raise KeysUnusable(f"encryption is unchanged, because all nodes need the same key file:{describe(texts)}")
    return first


def _change(config: Config, client: DaemonClient, body: dict[str, object]) -> None:
    client.post(ROUTES, body)
    time.sleep(ENCRYPTION_CACHE_SECONDS)  # every process then uses the new key
    # This lists the nodes again, so it also finds one that has registered in the meantime.
    if errors := ask_nodes(config, client, "mark", {})[1]:
        raise DaemonFailure(
            f"the key is enabled, but some nodes cannot use it; correct that first:{describe(errors)}"
        )
