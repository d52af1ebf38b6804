"""
Users, groups and keys in the metadata store.

:mod:`callfs.metadata.accounts` defines their records. Requests read them through the cache in
:mod:`callfs.fs.users`.

- ``registry``, ``groups``, ``keys``: manage users, groups and keys
- ``recognition``, ``configured``: decide and record who the users in a changed configuration are
- ``writer``: commits changes so that an acknowledged revocation holds everywhere
- ``display_names``: validates and sets display names
- ``homes``: creates home directories
- ``namesakes``: refuses a name that was used before, and says what stays with it
- ``last_use``: records when each key was last used
- ``lookups``: limits the load from unknown keys
- ``s3_keys``: derives S3 credentials
- ``signing_keys``: derives and finds the keys that sign tokens
"""
