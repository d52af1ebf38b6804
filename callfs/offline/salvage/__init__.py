"""
Recovery of metadata from whatever is left.

- ``run``: the steps of a salvage or rebuild
- ``original``: sets the damaged store aside
- ``pages``: parses a damaged SQLite file
- ``remains``: indexes its rows and the records of a backup
- ``tree``: merges all sources into one tree, and closes the entries whose permissions are lost
- ``file_content``: finds the content of each file
- ``access``: selects the links, accounts and other records
- ``continuation``: keeps the store on its line of backups
- ``unclaimed``: adopts the blobs that are newer than a restored backup
- ``directories``: creates their directories, and leads each writer to their files
- ``fencing``: protects adopted blobs from writers that are still running
- ``survey``: lists the blobs of a stopped node, with their labels and digests
- ``bucket``: does the same for the unreferenced objects in the bucket
- ``recovered_tree``: merges the blobs of all disks into a file tree
- ``reassembly``: verifies an erasure-coded file and recomputes its checksums
"""
