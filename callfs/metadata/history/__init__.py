r"""
The history: deleted and overwritten content that is retained for a while.

A deleted file or tree becomes an *item* by one move into ``/\x01history``, or ``/\x01firm`` under firm retention.
An overwrite gives the old blob to a new inode there. No request can name these paths, no key covers them, and the
stores omit them from listings.

``Purge`` is the only command that destroys an item, and it skips firm items until they expire. It names hidden
paths, so it cannot delete an entry that has been restored. A tree gets the expiry of its top. When that is due, the
janitor walks the tree and spares the subdirectories that have a longer ``keep``.

- ``policy``: what a directory retains, and for how long
- ``items``: the retained inodes in the hidden directories, and their indexes
- ``traces``: the records of entries that left a path without leaving an item
- ``lineage``: the former paths and the predecessors of a file or directory
- ``authors``: the credentials that wrote and moved it
- ``places``: where an item belongs after renames
- ``access``: who may see an item
- ``reader_periods``: when a directory in a share admitted whom
- ``expiry``: the policy by which live files expire
- ``giving_way``: which history a shortage may purge
- ``early_purges``: the totals of recent early purges
- ``periods``: when an item or a live file was the content of its path
"""
