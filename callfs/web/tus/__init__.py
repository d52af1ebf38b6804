"""
Resumable uploads with the tus 1.0 protocol, ``/v1/uploads``.

- ``front_end``: capabilities and error responses
- ``routes``: the routes that clients and other nodes call
- ``local``: uploads that are stored on this node, and shared uploads
- ``remote``: uploads that are stored on other nodes, to which requests are forwarded
"""
