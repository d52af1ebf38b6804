"""
Export and import of all metadata as JSON Lines, which moves a store to any other store type.

The records are defined in :mod:`callfs.metadata.export_format`.

- ``reader``: parses and validates an export
- ``copy_store``: exports a store, and imports an export into an empty store
"""
