"""
``callfs metadata``: export and import of the metadata store.

- ``commands``: the commands
- ``export_file``: reads and writes an export, in a file or on standard input or output
"""
