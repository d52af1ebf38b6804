"""
The HTTP API and the server that hosts it.

- ``messages``: transport-independent requests and responses
- ``routing``, ``application``: route declarations, and the matching of requests to routes
- ``rest``: the default front end, which authenticates requests and calls routes
- ``query``: declaration and validation of query parameters
- ``errors``: maps errors to status codes and JSON responses
- ``access/``: authentication, browser sessions, CORS and rate limits
- ``semantics/``: HTTP semantics as pure functions
- ``http/``, ``http2/``, ``http3/``: the servers
- ``streams/``: request handling shared by HTTP/2 and HTTP/3
- ``resources/``, ``openapi/``: the REST API and its OpenAPI description
- ``uploads/``, ``webdav/``, ``websocket/``: the front ends for resumable uploads, WebDAV and WebSocket transfers
- ``s3/``: the S3 API
- ``ui/``: the web UI
"""
