"""
Export and import of all metadata as JSON Lines, which moves a store to any other store type.

- ``format``: the records of an export
- ``reader``: parses and validates an export
- ``copy_store``: exports a store, and imports an export into an empty store
"""
