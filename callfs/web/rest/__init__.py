"""
The REST API, with one resource class for each group of routes.

- ``files/``: ``/v1/files``, ``/v1/directories`` and ``/v1/shards``
- ``links/``: ``/v1/links`` and ``/download``
- ``changes``, ``webhooks``: ``/v1/changes`` and ``/v1/webhooks``
- ``history``: ``/v1/history`` and ``/v1/rollback``
- ``policy``: ``/v1/policy``
- ``grants``, ``public``: ``/v1/grants``, ``/v1/shared`` and ``/public``
- ``usage``: ``/v1/usage`` and the usage of users
- ``status``: ``/v1/status`` and ``/v1/nodes``
- ``endpoints``: ``/v1/endpoints``
- ``internal/``: ``/v1/internal``, for peers and node commands
- ``system``: ``/health``, ``/metrics`` and ``/v1/openapi.json``
- ``accounts/``: users, groups and keys
- ``parameters``: parsers for query parameters and option headers
- ``bodies``: JSON body decoding and rejection of unexpected bodies
- ``responses``: helpers that build small responses
"""
