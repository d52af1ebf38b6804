"""
``callfs fsck``: the consistency check, adoption of a new disk, and rebuilding of lost metadata.

- ``command``: the command and its report
- ``adoption``: adopts a new data directory in place of a lost disk
- ``rebuild``: rebuilds the metadata from the labels stored with the blobs
- ``recount``: counts the usage again
- ``survey``: lists the blobs of a stopped node, with their labels and digests
- ``remote_disk``: serves such a disk to the node that rebuilds the metadata
- ``recovered_tree``: merges the blobs of all disks into a file tree
- ``reassembly``: verifies an erasure-coded file and recomputes its checksums
"""
