"""
The HTTP/2 server (RFC 9113). Each request is handled by a stream from :mod:`callfs.web.server.streams`.

The h2 library processes each frame and header separately, which halves the request rate and the download speed. It
also closes the whole connection after one invalid request, which affects every user behind a proxy.

==================  =================================================================
``connection.py``   One connection: its requests, output scheduling and shutdown
``session.py``      Stream states, settings and send windows, without I/O
``frames.py``       The syntax of frames
``compression.py``  Header compression (HPACK)
``windows.py``      The size of receive windows, and its limits
==================  =================================================================
"""
