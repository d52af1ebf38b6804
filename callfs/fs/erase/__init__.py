"""
Erasing a path: the permanent deletion of its entries, history and uploads. This is unrelated to erasure coding.

:mod:`callfs.jobs.erase` runs these steps, and involves the other nodes.

- ``survey``: finds what the metadata store has at and below a path, and checks that all of it may be destroyed
- ``destroy``: applies the commands that destroy it
"""
