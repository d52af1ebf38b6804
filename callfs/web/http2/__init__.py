"""
The HTTP/2 server (RFC 9113). Each request is handled by a stream from :mod:`callfs.web.streams`.

=================  =================================================================
``connection.py``  One connection: its streams, output scheduling and shutdown
``library.py``     Overrides that adapt ``h2`` for a server behind proxies
=================  =================================================================
"""
