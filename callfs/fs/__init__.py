"""
The file system layer: the file operations behind the REST API, WebSockets and the CLI.

The operations are built on the metadata store, the blob backends and the lock service.
:class:`callfs.fs.filesystem.Filesystem` is the entry point. The package covers:

- reading files, with failover between copies
- writing files: access checks, staging, commit and publication in the metadata store
- directories, listings, removal, moves and locks
- placement of content, and relocation to another backend or node
- server-side copies
- share links
- resumable uploads
- erasure coding
- background jobs and repairs
"""
