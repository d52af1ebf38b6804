"""
The history: deleted and overwritten content that is retained for a while.

- ``policy``: what a directory retains, and for how long
- ``items``: the retained inodes in the hidden directories, and their indexes
- ``access``: who may see an item
- ``periods``: when an item or a live file was the content of its path
- ``commands``: restoring and purging
"""
