"""
The HTTP/3 server (RFC 9114) over QUIC (RFC 9000).

Each request is handled by a stream from :mod:`callfs.web.server.streams`.

=================  ====================================================================
``endpoint.py``    One UDP port: routing datagrams and accepting new connections
``connection.py``  One connection: its streams and shutdown
``quic.py``        Overrides of the flow control in ``aioquic``
``library.py``     Overrides of how ``aioquic`` handles malformed requests
``datagrams.py``   Sending many datagrams in one system call
=================  ====================================================================
"""
