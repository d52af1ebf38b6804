"""
Recovery of metadata from whatever is left.

- ``survey``: lists the blobs of a stopped node, with their labels and digests
- ``recovered_tree``: merges the blobs of all disks into a file tree
- ``reassembly``: verifies an erasure-coded file and recomputes its checksums
"""
