"""
The HTTP API and the server that hosts it.

This package contains the HTTP/1, HTTP/2 and HTTP/3 servers, the REST API and its OpenAPI description, resumable
uploads, WebDAV, WebSocket transfers and the web UI. It also contains the code they share: routing,
transport-independent requests and responses, authentication, error responses, rate limiting, and HTTP semantics
implemented as pure functions.
"""
