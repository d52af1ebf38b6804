"""
The HTTP server and the protocols that it carries.

A request passes from ``server/`` to a front end, and from there through Klein to a route of a resource.

- ``server/``: HTTP/1, HTTP/2 and HTTP/3
- ``front_end``: the default front end, which authenticates requests and calls routes
- ``application``, ``klein_adapter``: dispatch through Klein, and the shortcut for transfers
- ``credentials``: parses the ``Authorization`` header and the session cookie for :mod:`callfs.auth`
- ``routing``: route declarations
- ``messages``: transport-independent requests and responses
- ``query``, ``parameters``, ``bodies``, ``schemas``: declaration and validation of query parameters and JSON bodies
- ``write_options``: the options of a write, and how each front end treats them
- ``responses``, ``errors``: JSON responses, and the status codes of errors
- ``remedy``: adds the missing settings to the refusals that a minimal configuration causes
- ``response_headers``: their headers, for the OpenAPI description
- ``compression``: gzip for large listings
- ``cors``: cross-origin access
- ``semantics/``: HTTP semantics as pure functions

The protocols and resources:

- ``rest/``: the REST API and its OpenAPI description
- ``links/``: share links and public directories
- ``tokens/``: the requests that browsers make with a token
- ``login/``: signing in with a password or OpenID Connect
- ``internal/``: the routes for other nodes and for administration commands
- ``tus/``, ``webdav/``, ``websocket/``: resumable uploads, WebDAV and WebSocket transfers
- ``s3/``: the S3 API, which has its own table of operations
- ``ui/``: the web UI
"""
