"""
The S3 API.

- ``front_end``, ``operations``, ``request``: authentication, dispatch, and what a handler receives
- ``auth/``: signatures and ``aws-chunked`` bodies
- ``errors``, ``xml``, ``keep_alive``: error codes, documents, and responses to slow operations
- ``keys``, ``lookup``: maps keys to paths, and finds the objects
- ``attributes``, ``content``, ``checksums``: the headers and the verified body of an object
- ``buckets``, ``acl``, ``cors``, ``lifecycle``, ``tagging``: buckets and settings
- ``objects``, ``copies``, ``deletes``, ``listing``: the operations on objects
- ``multipart``, ``completion``: multipart uploads
- ``post_form``, ``post_policy``, ``form_data``: uploads from HTML forms
- ``versioning``, ``version_listing``, ``object_lock``: versions and their locks
"""
