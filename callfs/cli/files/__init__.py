"""
The file commands, which work with any CallFS server from any machine.

They use :mod:`callfs.client` and import no server code, so that they start quickly.

=====================  ===============================================================
``login.py``           ``callfs login`` and ``whoami``
``browse.py``          ``callfs ls``, ``tree`` and ``cat``
``change.py``          ``callfs cp``, ``mv``, ``rm`` and ``mkdir``
``history.py``         ``callfs trash``, ``versions`` and ``rollback``
``erase.py``           ``callfs erase``
``devices.py``         Prints the keys that the history names
``undo.py``            Prints how to undo a deletion
``home_hint.py``       Names the user's home after a refused write
``attributes.py``      ``callfs chmod``, ``chown`` and ``tag``
``find.py``            ``callfs find``
``grants.py``          ``callfs grant``, ``revoke`` and ``access``
``du.py``              ``callfs du``
``quotas.py``          Formats and parses quotas, also for ``policy`` and ``user``
``share.py``           ``callfs share``
``uploads.py``         ``callfs upload list`` and ``delete``
``watch.py``           ``callfs watch``
``lock.py``            ``callfs lock``
``child.py``           Runs and stops the command of ``callfs lock``
``transfer.py``        ``callfs get`` and ``put``
``local_writes.py``    Makes local changes durable
``prompts.py``         Reads keys and passwords
``remote_paths.py``    Parses ``NAME:PATH`` and expands ``*`` and ``?``
``trees.py``           The interface of directory trees, and the walk that all commands use
``local_tree.py``      A tree on this machine
``remote_tree.py``     A tree on a server
``pairing.py``         Matches the entries of two directories by name
``excludes.py``        The patterns of ``sync --exclude``
``selection.py``       The paths to which ``sync --watch`` limits a run
``copiers.py``         Copies single files between trees
``sync.py``            Copies one tree to another, and deletes extraneous entries
``private_copies.py``  Reports who can read the copies of private entries
``server_copies.py``   Has the server copy a directory to a new path
``transfer_pool.py``   Runs transfers concurrently
``progress.py``        Shows the progress of transfers
``failures.py``        Maps errors to messages and exit statuses
``common.py``          Shared options and output formatting
=====================  ===============================================================
"""

_PACKAGE = "callfs.cli.files"

COMMANDS = {
    "login": (f"{_PACKAGE}.login", "login", "Save a server's URL and API key."),
    "whoami": (f"{_PACKAGE}.login", "whoami", "Show which user you are."),
    "ls": (f"{_PACKAGE}.browse", "ls", "List directories."),
    "tree": (f"{_PACKAGE}.browse", "tree", "Show a directory as a tree."),
    "find": (f"{_PACKAGE}.find", "find", "Search by name, size, date and tag."),
    "du": (f"{_PACKAGE}.du", "du", "Show the space that directories and users take up."),
    "cat": (f"{_PACKAGE}.browse", "cat", "Write files to standard output."),
    "get": (f"{_PACKAGE}.transfer", "get", "Download files and directories."),
    "put": (f"{_PACKAGE}.transfer", "put", "Upload files and directories."),
    "sync": ("callfs.cli.syncing.command", "sync", "Make a directory match another, once or continuously."),
    "cp": (f"{_PACKAGE}.change", "cp", "Copy remote files and directories."),
    "mv": (f"{_PACKAGE}.change", "mv", "Move or rename files and directories."),
    "rm": (f"{_PACKAGE}.change", "rm", "Delete files and directories."),
    "trash": (f"{_PACKAGE}.history", "trash", "List, restore and empty deleted entries."),
    "versions": (f"{_PACKAGE}.history", "versions", "List, download and restore a file's earlier versions."),
    "rollback": (f"{_PACKAGE}.history", "rollback", "Restore a directory to a point in time."),
    "erase": (f"{_PACKAGE}.erase", "erase", "Permanently delete a path with its history and uploads."),
    "mkdir": (f"{_PACKAGE}.change", "mkdir", "Create directories."),
    "chmod": (f"{_PACKAGE}.attributes", "chmod", "Change modes, for example to make files private."),
    "chown": (f"{_PACKAGE}.attributes", "chown", "Change the owner of files and directories."),
    "tag": (f"{_PACKAGE}.attributes", "tag", "Show, set and remove the tags of files."),
    "grant": (f"{_PACKAGE}.grants", "grant", "Give a user or group access to a directory."),
    "revoke": (f"{_PACKAGE}.grants", "revoke", "Remove a grant from a directory."),
    "access": (f"{_PACKAGE}.grants", "access", "Show who can do what with a path, and why."),
    "share": (f"{_PACKAGE}.share", "share", "Create, list and revoke share links."),
    "watch": (f"{_PACKAGE}.watch", "watch", "Print changes as they happen."),
    "lock": (f"{_PACKAGE}.lock", "lock", "Run a command while holding the lock on a path."),
    "upload": (f"{_PACKAGE}.uploads", "upload", "List and delete unfinished uploads."),
}
"""The file commands. Each maps to its module, its attribute name in that module, and its summary in the help."""
