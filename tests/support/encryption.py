"""Keys for tests, nodes with encryption, and the search for plaintext in their files."""

import os
import shutil
import signal
from base64 import b64encode
from pathlib import Path

from callfs.encryption.keys import Key, Keyring
from tests.support.daemon import callfs
from tests.support.waiting import eventually

KEYS = [Key(number, bytes([number]) * 32) for number in (1, 2, 31)]


def confirmed_keyring():
    """Return a keyring in which all of :data:`KEYS` are usable."""
    keys = Keyring(KEYS, Path("/keys"))
    keys.confirm(keys.fingerprints)
    return keys


def encryption(node, *arguments, status=0):
    """Run a ``callfs encryption`` command for a node, check its exit status, and return all that it printed."""
    result = callfs("encryption", *arguments, "-c", str(node.config_path), timeout_seconds=100)
    assert result.returncode == status, result.stdout + result.stderr
    return result.stdout + result.stderr


def keygen(path):
    """Create a key file or add a key to it, and return its path."""
    result = callfs("encryption", "keygen", str(path))
    assert result.returncode == 0, result.stderr
    return path


def install_keys(saved_copy, *nodes):
    """Give each node its own copy of a key file, and reload the running ones that had none."""
    for node in nodes:
        shutil.copy(saved_copy, key_file := node.folder / "encryption.keys")
        if "encryption" not in node.settings:
            node.write_config({"encryption": {"key_file": str(key_file)}})
            if node.running:
                before = _reloads(node)
                node.signal(signal.SIGHUP)
                eventually(lambda: _reloads(node) > before, what="the reload")  # noqa: B023


def _reloads(node):
    return sum(event.get("event") == "reloaded" for event in node.events())


def enable(saved_copy, *nodes, options=()):
    """Add a key to ``saved_copy``, which may not exist yet, and make the running nodes encrypt with it."""
    install_keys(keygen(saved_copy), *nodes)
    return encryption(nodes[0], "enable", "--saved-copy", str(saved_copy), *options)


def holds(data, needle):
    """Return whether data has a byte string, as it is, in hex, or in base64 at any alignment."""
    # A shorter needle has a base64 form of four characters, which megabytes of ciphertext contain by chance.
    assert len(needle) >= 8, f"{needle!r} is too short to search for"
    aligned = (needle[skip:] for skip in range(3))
    forms = [needle, needle.hex().encode(), *(b64encode(each[: len(each) // 3 * 3]) for each in aligned)]
    return any(form in data for form in forms)


def files_with(needle, *directories):
    """Return the files below the directories whose name, content or extended attributes have a byte string."""
    found = []
    for path in sorted(each for directory in directories for each in Path(directory).rglob("*")):
        try:
            if path.is_file():
                attributes = [os.getxattr(path, name) for name in os.listxattr(path)]
                if any(holds(data, needle) for data in (path.name.encode(), path.read_bytes(), *attributes)):
                    found.append(path)
        except FileNotFoundError:
            continue
    return found


def flip_bit(path, offset=-1):
    """Damage a file without changing the other names of a hard link."""
    data, attributes = bytearray(path.read_bytes()), {name: os.getxattr(path, name) for name in os.listxattr(path)}
    data[offset] ^= 1
    path.unlink()
    path.write_bytes(data)
    for name, value in attributes.items():
        os.setxattr(path, name, value)
