"""
WebDAV (RFC 4918) at ``/dav/``, which lets file managers mount the same tree with the same permissions.

- ``front_end``: authentication and capabilities
- ``resource``: the WebDAV methods, and the differences from the REST API
- ``properties``: the properties that PROPFIND returns
- ``proppatch``: the changes that a PROPPATCH makes
- ``listing``: paginated PROPFIND responses
- ``space``: the quota properties
- ``resolver``: resolution of a request's target and destination, and its preconditions
- ``locks``: LOCK and UNLOCK
- ``request_xml``: parsing of XML request bodies, with size limits
- ``headers``: the ``Depth``, ``Destination`` and ``Overwrite`` headers
- ``if_header``: the ``If`` header
- ``names``: lookup of names that differ only in Unicode normalization form
"""
