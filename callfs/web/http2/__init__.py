"""
The HTTP/2 server (RFC 9113). Each request is handled by a stream from :mod:`callfs.web.streams`.

==================  =================================================================
``connection.py``   One connection: its requests, output scheduling and shutdown
``session.py``      Stream states, settings and send windows, without I/O
``frames.py``       The syntax of frames
``compression.py``  Header compression (HPACK)
``windows.py``      The size of receive windows, and its limits
==================  =================================================================
"""
