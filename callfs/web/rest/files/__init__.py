"""
Routes for the tree: ``/v1/files``, ``/v1/directories``, ``/v1/search`` and ``/v1/shards``.

- ``resource``: ``/v1/files``, which reads, writes, moves and deletes
- ``download``: preconditions, ranges and headers of a download
- ``short_reads``, ``short_token_reads``: the short path for downloads with a key or a token
- ``thumbnail``: thumbnails of images
- ``patch``: the JSON body of a PATCH request
- ``readers``: the preview of who gains and who loses access
- ``directories``, ``cursors``: listings and their pagination cursors
- ``search``: search by name, size, date and tag
- ``directory_archive``: directory downloads as ZIP archives
- ``shards``: shards and manifests of erasure-coded files
"""
