"""
Upgrades the database of an SQLite store, or the state of a Raft node.

- ``upgrade``: recognizes the format of a database, and brings it to format 8
- ``paths_to_tree``: copies a database of format 1 into the current tables
- ``salvage``: what a salvage must know about the databases of older formats
"""
