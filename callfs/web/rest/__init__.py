"""
The REST API, with one resource class for each group of routes. Each module also defines the JSON of its routes.

- ``files/``: ``/v1/files``, ``/v1/directories``, ``/v1/search``, ``/v1/recent``, ``/v1/copies`` and ``/v1/shards``
- ``accounts/``: users, groups and keys
- ``changes``, ``webhooks``: ``/v1/changes`` and ``/v1/webhooks``
- ``webhook_messages``: the messages of webhooks, for the OpenAPI description
- ``history``: ``/v1/history``, ``/v1/rollback`` and ``/v1/timeline``
- ``locks``: ``/v1/locks``
- ``erase``: ``/v1/erase``
- ``policy``: ``/v1/policy`` and ``/v1/policies``
- ``recall``: ``/v1/recall``
- ``grants``: ``/v1/grants`` and ``/v1/shared``
- ``usage``: ``/v1/usage`` and the usage of users
- ``status``: ``/v1/status`` and ``/v1/nodes``
- ``system``: ``/health``, ``/metrics`` and ``/v1/endpoints``
- ``openapi``: ``/v1/openapi.json``, which is generated from the declarations of all routes
- ``token_operations``: its operations below ``/t/{token}``
"""
