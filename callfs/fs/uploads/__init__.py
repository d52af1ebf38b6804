"""
Resumable uploads, which span several requests, possibly days apart. The data stays on the receiving node.

- ``unfinished``: a node's unfinished uploads and the operations on them
- ``plan``: the parameters that a client specified when it created an upload
- ``publish``: turns a complete upload into a file
- ``intake``: appends a request body to an upload
- ``reservations``: checks uploads against quotas
- ``errors``: the errors, in the form that tus clients expect
- ``takeover_lock``: limits an upload to one request at a time
"""
