"""
The HTTP server. It parses requests, streams bodies and cancels work, and passes each request to a front end.

It knows the protocols that it carries only by the interface in ``http/front_end.py``.

- ``site``: accepts connections, and closes them at shutdown
- ``http/``: HTTP/1, TLS, and the lifecycle of a request in every HTTP version
- ``http2/``, ``http3/``: the connections of HTTP/2 and HTTP/3
- ``streams/``: request handling shared by HTTP/2 and HTTP/3
"""
