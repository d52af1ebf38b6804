"""
``callfs encryption``: encryption at rest.

- ``commands``: the commands and their options
- ``activation``: enables or disables a key on all nodes
- ``rewriting``: runs the rewrite in batches
- ``report``: what is stored under which key
- ``nodes``: requests to the registered nodes
"""
