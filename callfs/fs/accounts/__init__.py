"""
Users, groups and keys in the metadata store.

``records`` defines them, and ``writer`` commits changes so that an acknowledged revocation holds everywhere.
``registry``, ``groups`` and ``keys`` manage them, and ``homes`` creates home directories. Requests read them
through the cache in :mod:`callfs.fs.users`, and ``lookups`` paces the misses. ``s3_keys`` derives S3 credentials.
"""
