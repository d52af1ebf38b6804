"""
Routes under ``/v1/internal``, which peers and node commands call with the internal secret.

- ``blobs``: raw blob access for peers
- ``bucket``: this node's use of the bucket
- ``erase``: this node's part of erasing a path
- ``health``: this node's checks of itself
- ``inline``: inline content, for repairs
- ``nodes``: node and replica administration
- ``redundancy``: the redundancy status, and the checks before maintenance
- ``encryption``: the operations of ``callfs encryption``
- ``imports``: the operations of ``callfs import``
- ``repair``: the operations of ``callfs repair``
- ``cluster``: membership of the metadata cluster
- ``enrollment``: certificates and settings for a node that has a join token
"""
