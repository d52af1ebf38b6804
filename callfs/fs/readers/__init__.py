"""
Who gains and who loses access by a move, a copy or a change of privacy.

- ``comparison``: compares the readers of an entry in two places, without I/O
- ``previews``: looks up both places and their links, and applies the decisions that the operation would
- ``private_files``: finds the files that a sync client could expose
"""
