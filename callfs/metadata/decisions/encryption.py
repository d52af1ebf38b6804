"""The decision for ``SetEncryption``."""

from msgspec.structs import replace

from callfs import paths
from callfs.errors import Conflict
from callfs.metadata.commands import SetEncryption
from callfs.metadata.decisions.effects import ChangeInode, Decision
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.storage.encryption import Encryption, encryption_of, with_encryption


def set_encryption(command: SetEncryption, facts: Facts) -> Decision:
    """Decide :class:`SetEncryption`."""
    root, number = facts.chain(paths.ROOT)[0], command.key_number
    old = encryption_of(root)
    if not number:
        new = Encryption(old.fingerprints)
    elif old.fingerprints.get(number, command.fingerprint) != command.fingerprint:
        raise Conflict(f"the store already has a different key {number}; use the saved copy of the key file")
    else:
        fingerprints = dict(sorted((old.fingerprints | {number: command.fingerprint}).items()))
        new = Encryption(fingerprints, number, command.except_disks)
    if new == old:
        return Decision(None, ())
    changed = replace(with_encryption(root, new), generation=root.generation + 1)
    return Decision(None, (ChangeInode(changed),))
