"""
Decisions about the history; see :mod:`callfs.metadata.history`.

- ``retention``: how removals, moves and overwrites retain what they displace
- ``protection``: the rules that keep content inside a protected directory
- ``settings``: changes a directory's history policy
- ``uploads``: adds and removes the items of multipart uploads
- ``restore``, ``purge``: bring items back, and destroy them
"""
