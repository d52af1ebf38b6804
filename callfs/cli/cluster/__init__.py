"""
``callfs cluster``: setup, membership, status and recovery of the metadata cluster.

- ``setup``: ``init``, and ``join`` with a token
- ``credentials``: ``token`` and ``renew``
- ``enrollment``: fetches the cluster's secrets from a member
- ``identity``, ``node_files``, ``unused_store``, ``startup``, ``failure``: the steps of setting up a node
- ``commands``: shows and changes the membership
- ``status``: merges the views of all nodes for ``callfs cluster status``
- ``recover``: forms a new cluster from one surviving node
"""
