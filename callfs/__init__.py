"""
CallFS: a self-hosted file server.

Each subpackage describes its contents in its own ``__init__``. The top-level modules are:

- ``model``: value types shared by all modules
- ``paths``: path validation and canonicalization
- ``patterns``: the syntax of the shell patterns in commands, searches and settings
- ``account_rules``: the rules for the names, passwords and homes of accounts
- ``bucket_names``: the rules for the names of new buckets
- ``permissions``, ``grants``: access control rules, and the grants that directories store
- ``publishing``: the policy, ACL and public access block that a bucket stores
- ``errors``: client-facing and operator-facing errors, and their codes
- ``ids``: random identifiers
- ``ssh_keys``: the parsing and fingerprints of SSH public keys
- ``quick_healthcheck``: the shortcut that ``callfs healthcheck`` takes before it imports the command line
- ``tap``: the ``twistd`` entry point of the daemon
"""

__version__ = "0.8.0.dev0"
