"""
The node's part of ``callfs import``. The command reads the source and decides what to do.

Files go through the ordinary write path. The command makes a reflink itself, in the node's staging directory under
a new blob ID. The node hashes that file and publishes it like a finished resumable upload. It refuses a file that
has a second name.

- ``operations``: the messages between the command and the node
- ``service``: executes the operations
"""
