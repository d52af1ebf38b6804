"""
The node's part of ``callfs import``. The command reads the source and decides what to do.

- ``operations``: the messages between the command and the node
- ``service``: executes the operations
"""
