"""
``callfs cluster``: membership, status and recovery of the metadata cluster.

- ``commands``: shows and changes the membership
- ``status``: merges the views of all nodes for ``callfs cluster status``
- ``recover``: forms a new cluster from one surviving node
"""
