"""
Decisions that change the directory tree.

- ``create``, ``remove``, ``rename``: create, remove and move files and directories
- ``restore``: moves an item from the history back into the tree
- ``readers``: decides who can read the result of a creation, an overwrite or a move
- ``saves``, ``replacing``: find the predecessor of a new or moved file
- ``succession``: passes a file's links and history to the file that replaces it
- ``directory_succession``: passes a directory's settings to the directory that replaces it
- ``moving_out``: keeps members from taking other users' entries out of a share
- ``grants``, ``policies``: change a directory's grants, and its policies and quota
- ``expiry``: the rules of expiry policies
- ``retained_access``: makes an item of the history private, or revokes its grants
- ``members``: the grants that the owner of a private directory can give without ``manage``
"""
