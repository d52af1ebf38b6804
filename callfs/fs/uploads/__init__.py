"""
Resumable uploads, which span several requests, possibly days apart.

- ``unfinished``: the uploads on this node's disk, and the operations on them
- ``shared``, ``appending``, ``claims``: the uploads of nodes without a disk, which are stored as multipart uploads
- ``plan``: the parameters that a client specified when it created an upload
- ``publish``: admits an upload, and turns a complete one into a file
- ``intake``: appends a request body to an upload
- ``reservations``: checks uploads against quotas
- ``superseded``: finds the uploads that may give up their share of a quota
- ``erased``: finds the uploads whose path has been erased
- ``errors``: the errors, in the form that tus clients expect
- ``takeover_lock``: limits an upload to one request at a time
"""
