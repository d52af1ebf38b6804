"""
The Redis metadata store (``metadata_store.type: redis``).

- ``store``: the store class
- ``server_settings``: checks that the server does not lose acknowledged writes
- ``apply``: applies a command, which is decided in Python
- ``facts``, ``effects``: encode a decision's inputs and effects as script arguments
- ``queries``, ``export``: reads
- ``records``: encodes and decodes keys and records
- ``lua/``: the scripts
"""
