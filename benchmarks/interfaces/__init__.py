"""
Clients that do the same work through each of a node's interfaces.

- ``base``: the operations, and the stopwatch that times them
- ``protocols``: REST, WebDAV, S3, tus and WebSocket, over plain sockets
- ``programs``: OpenSSH's ``sftp``, the command line and the Python clients
"""
