"""
The metadata of the S3 API, in which a bucket is a top-level directory.

- ``objects``: the S3 view of inodes
- ``directories``: the commands that create buckets and directory markers, and prune implicit directories
- ``settings``: the records that hold a bucket's CORS rules, lifecycle rules and tags
- ``publishing``: the commands that make buckets and objects public, and the ACL of an object
- ``multipart``, ``parts``: multipart uploads, and the part sizes of their objects
- ``versioning``, ``versions``: the order and the locks of versions, and the commands that change them
"""
