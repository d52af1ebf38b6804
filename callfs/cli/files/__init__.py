"""
The file commands, which work with any CallFS server from any machine.

They use :mod:`callfs.client` and import no server code, so that they start quickly.

====================  ===============================================================
``login.py``          ``callfs login``
``browse.py``         ``callfs ls``, ``tree`` and ``cat``
``change.py``         ``callfs cp``, ``mv``, ``rm`` and ``mkdir``
``share.py``          ``callfs share``
``transfer.py``       ``callfs get``, ``put`` and ``sync``
``servers.py``        Stores server URLs and API keys by name
``remote_paths.py``   Parses ``NAME:PATH`` and expands ``*`` and ``?``
``trees.py``          Walks local and remote directory trees in the same order
``sync.py``           Synchronizes one tree with another
``transfer_pool.py``  Runs transfers concurrently
``progress.py``       Shows the progress of transfers
``failures.py``       Maps errors to messages and exit statuses
``common.py``         Shared options and output formatting
====================  ===============================================================
"""

from __future__ import annotations

_PACKAGE = "callfs.cli.files"

COMMANDS = {
    "login": (f"{_PACKAGE}.login", "login", "Save a server's URL and API key."),
    "ls": (f"{_PACKAGE}.browse", "ls", "List directories."),
    "tree": (f"{_PACKAGE}.browse", "tree", "Show a directory as a tree."),
    "cat": (f"{_PACKAGE}.browse", "cat", "Write files to standard output."),
    "get": (f"{_PACKAGE}.transfer", "get", "Download files and directories."),
    "put": (f"{_PACKAGE}.transfer", "put", "Upload files and directories."),
    "sync": (f"{_PACKAGE}.transfer", "sync", "Synchronize a local and a remote directory."),
    "cp": (f"{_PACKAGE}.change", "cp", "Copy remote files and directories."),
    "mv": (f"{_PACKAGE}.change", "mv", "Move or rename files and directories."),
    "rm": (f"{_PACKAGE}.change", "rm", "Delete files and directories."),
    "mkdir": (f"{_PACKAGE}.change", "mkdir", "Create directories."),
    "share": (f"{_PACKAGE}.share", "share", "Create, list and revoke share links."),
}
"""The file commands. Each maps to its module, its attribute name in that module, and its summary in the help."""
