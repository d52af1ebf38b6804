"""
Decisions about the history; see :mod:`callfs.metadata.history`.

- ``retention``: how removals, moves and overwrites retain what they displace
- ``protection``: the rules that keep content inside a protected directory
- ``settings``: changes a directory's history policy
- ``restore``, ``purge``: bring items back, and destroy them
"""
