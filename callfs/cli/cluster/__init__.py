"""
``callfs cluster``: setup, membership, status and recovery of the metadata cluster.

``init`` creates a CA and writes the first Raft log entry itself, so no configuration contains ``raft.bootstrap``. A
joining node authenticates with a :mod:`callfs.cluster.join_token`, over a connection that is verified against that
CA. It receives the CA's key and the settings in :mod:`callfs.config.shared`, and issues its own certificate.

- ``setup``: ``init``, and ``join`` with a token
- ``credentials``: ``token`` and ``renew``
- ``enrollment``: fetches the cluster's secrets from a member
- ``keys``: checks that a new node has the encryption keys
- ``identity``, ``node_files``, ``unused_store``, ``startup``, ``failure``: the steps of setting up a node
- ``commands``: shows and changes the membership
- ``status``: merges the views of all nodes for ``callfs cluster status``
- ``recover``: forms a new cluster from one surviving node
"""
