"""
Decisions about the history; see :mod:`callfs.metadata.history`.

- ``retention``: how removals, moves and overwrites retain what they displace
- ``protection``: the rules that keep content inside a protected directory
- ``settings``: changes a directory's history policy
- ``versions``: how writes, removals and restores in a versioned bucket add versions and markers
- ``uploads``: adds and removes the items of multipart uploads
- ``restore``, ``purge``: bring items back, and destroy them
"""
