"""
Off-site copies of backups, in a restic repository. Everything in this package blocks.

- ``repository``: the address, the password and the credentials, and the file that holds them.
- ``restic``: runs the program.
- ``messages``: interprets its errors.
- ``line_tags``: writes a snapshot's line and position as tags.
- ``snapshots``: identifies the snapshots of CallFS, and decides which to restore and which to remove.
- ``transfer``: sends, checks and expires them.
- ``download``: fetches one back.
"""
