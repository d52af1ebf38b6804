"""
``callfs fsck``: the consistency check, adoption of a new disk, and rebuilding of lost metadata.

- ``command``: the command and its report
- ``adoption``: adopts a new data directory in place of a lost disk
- ``rebuild``: the modes that recover metadata through :mod:`callfs.offline.salvage`
- ``unclaimed``: adopts or discards the blobs that are newer than the metadata
- ``rewinds``: notices lost commits before any daemon has
- ``remote_disk``: serves a stopped node's disk to the node that rebuilds the metadata
"""
