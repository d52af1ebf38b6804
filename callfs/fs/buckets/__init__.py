"""
The operations of the S3 API that the other front ends lack.

- ``service``: buckets, their settings, directory markers, and deletes that prune directories
- ``keys``, ``pages``: listings in key order, and their grouping into pages
- ``multipart``: multipart uploads
- ``versions``, ``version_listing``: versions, delete markers and object lock
- ``lifecycle``, ``lifecycle_job``: lifecycle rules, and the job that applies them
"""
