"""
The S3 API.

It has a listener of its own, which shares the site's limits, readiness and shutdown. The last data of a chunked
body is held back until the final signature, the trailer and the length are verified.

A write computes the MD5 and the client's checksum in a thread, while the backend computes the SHA-256.
Preconditions accept both the S3 and the REST entity tag, so the transaction decides them.

- ``front_end``, ``operations``, ``request``: authentication, dispatch, and what a handler receives
- ``parameters``: undeclared query parameters, and empty options
- ``auth/``: signatures and ``aws-chunked`` bodies
- ``errors``, ``refusals``: error codes, and their description in the access log
- ``xml``, ``keep_alive``: documents, and responses to slow operations
- ``health``: MinIO's health checks
- ``keys``, ``lookup``: maps keys to paths, and finds the objects
- ``attributes``, ``content``, ``checksums``: the headers and the verified body of an object
- ``buckets``, ``acl``, ``cors``, ``lifecycle``, ``tagging``: buckets and settings
- ``encryption``: the header that demands or reports encryption, and a bucket's default
- ``public_access``, ``policy_documents``: bucket policies, the public access block and the object ownership
- ``objects``, ``copies``, ``deletes``, ``listing``: the operations on objects
- ``short_reads``: the short path for downloads
- ``multipart``, ``completion``: multipart uploads
- ``post_form``, ``post_policy``, ``form_data``: uploads from HTML forms
- ``versioning``, ``version_listing``, ``object_lock``: versions and their locks
"""
