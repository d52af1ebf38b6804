"""
Decisions that change the directory tree.

- ``create``, ``remove``, ``rename``: create, remove and move files and directories
- ``restore``: moves an item from the history back into the tree
- ``succession``: passes a file's links to the file that replaces it
- ``grants``, ``policies``: change a directory's grants, and its policies and quota
"""
