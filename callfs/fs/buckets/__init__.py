"""
The operations of the S3 API that the other front ends lack.

Missing parents of a key get the attribute ``:implicit``. After a delete has committed, a second command prunes each
implicit directory that is now empty, so the last of several concurrent deletes sees it empty. After a crash between
the two, the directory is listed as a key until the client repeats the delete.

- ``service``: buckets, their settings, directory markers, and deletes that prune directories
- ``keys``, ``pages``: listings in key order, and their grouping into pages
- ``multipart``, ``parts``: multipart uploads, and the writes of their parts and of their result
- ``versions``, ``version_listing``: versions, delete markers and object lock
- ``lifecycle``: lifecycle rules, which :mod:`callfs.jobs.lifecycle` applies
- ``summary``: the settings and versions as part of a directory's policy and usage
"""
