"""
The OpenAPI 3.1 description of the API.

It is built from the route table instead of with apispec, so that no route can be omitted.

=================  ===============================================
``document.py``    Builds the description from the route table
``operations.py``  The inputs and responses of each operation
``links.py``       The operations for share links
``changes.py``     The operations for the change feed and webhooks
``history.py``     The operations for the history and rollbacks
``policy.py``      The operations for directory policies
``grants.py``      The operations for grants and public files
``usage.py``       The operations for usage
``status.py``      The operations for health and nodes
``schemas.py``     JSON schemas and reusable components
=================  ===============================================
"""
