"""The decision for ``StoreSha256``."""

from msgspec.structs import replace

from callfs.metadata.commands import StoreSha256
from callfs.metadata.decisions.effects import ChangeInode, Decision
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.placement.index import reindex
from callfs.metadata.file_digests import known_sha256, with_sha256


def store_sha256(command: StoreSha256, facts: Facts) -> Decision:
    """Decide :class:`StoreSha256`."""
    file = facts.inode(command.inode_id)
    if file is None or file.blob is None or file.blob.sha256 != command.crc_digest or known_sha256(file):
        return Decision(None)
    hashed = replace(with_sha256(file, command.sha256), generation=file.generation + 1)
    return Decision(None, (ChangeInode(hashed), *reindex(file, hashed)))
