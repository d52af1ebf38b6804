"""
Creation, verification and rotation of backups.

- ``node``: creates a backup of one node
- ``cluster``: creates a backup of all nodes
- ``unfinished``: the directory in which a backup is assembled
- ``downloads``: measures the content that a backup has yet to download
- ``concurrent_check``: verifies a large export in a second process
- ``schedule``: decides which unchanged blobs are read again
- ``verify``: checks existing backups
- ``retention``: selects the backups to keep by count and by calendar
- ``rotation``: removes old backups
- ``search``: finds content by its digest
- ``space``: estimates the room that the next backups need
"""
