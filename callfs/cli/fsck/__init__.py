"""
``callfs fsck``: the consistency check, adoption of a new disk, and rebuilding of lost metadata.

- ``command``: the command and its report
- ``adoption``: adopts a new data directory in place of a lost disk
- ``rebuild``: rebuilds the metadata from the labels stored with the blobs
"""
