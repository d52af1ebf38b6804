"""
Authenticated connections between Raft peers.

===================  ==================================================
``transport.py``     All connections of a node
``link.py``          The automatically reconnecting link to one peer
``connection.py``    The dialing and accepting sides of one connection
``handshake.py``     Mutual authentication with the internal secret
``frames.py``        The wire format
``send_queue.py``    The bounded queue of frames for a slow peer
``tls.py``           Mutual TLS
``certificates.py``  Verification of the names in a peer's certificate
===================  ==================================================
"""
