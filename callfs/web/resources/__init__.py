"""
The REST API, with one module for each group of routes.

========================  ==============================================================
``files.py``              ``/v1/files``: read, write, move and delete
``file_download.py``      Download responses: preconditions, ranges and headers
``file_patch.py``         The JSON body of a PATCH request
``placement_options.py``  Request options that choose where content is stored
``directories.py``        ``/v1/directories``: listings
``directory_archive.py``  Directory downloads as ZIP archives
``cursors.py``            Pagination cursors for listings
``shards.py``             ``/v1/shards``: shards of erasure-coded files
``links.py``              ``/v1/links``: create, list and revoke share links
``link_download.py``      ``/download``: downloads through a share link
``link_upload.py``        ``/download``: uploads through a share link
``web_ui.py``             The web UI and its session cookie
``system.py``             ``/health``, ``/metrics`` and ``/v1/openapi.json``
``internal_blobs.py``     ``/v1/internal/blobs``: raw blob access for peers
``nodes.py``              ``/v1/internal/nodes``: drain and forget nodes
``cluster.py``            ``/v1/internal/raft``: membership of the metadata cluster
``parameters.py``         Parsers for query parameters and option headers
``bodies.py``             JSON body decoding and rejection of unexpected bodies
``responses.py``          Helpers that build small responses
========================  ==============================================================
"""
