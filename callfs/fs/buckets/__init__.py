"""
The operations of the S3 API that the other front ends lack.

- ``service``: buckets, their settings, directory markers, and deletes that prune directories
- ``keys``: listings in key order
- ``multipart``: multipart uploads
- ``versions``: versions, delete markers and object lock
"""
