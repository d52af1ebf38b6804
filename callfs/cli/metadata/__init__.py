"""
``callfs metadata``: export and import of the metadata store.

- ``commands``: the commands
"""
