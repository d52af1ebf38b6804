"""
Decisions about the history; see :mod:`callfs.metadata.history`.

- ``retention``: how removals, moves and overwrites retain what they displace
- ``tracking``: how the history follows moves and editors' saves
- ``protection``: the rules that keep content inside a protected directory
- ``versions``: how writes, removals and restores in a versioned bucket add versions and markers
- ``purge``: destroys items
- ``losses``: records what is destroyed before it expires
"""
