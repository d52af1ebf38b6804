"""
What the metadata records about redundancy, as pure values.

- ``policy``: the storage policy of a directory, and its inheritance
- ``stored``: a file's goal and damage marks
- ``topology``: the nodes' zones and free space
- ``encryption``: the store's keys, and the one for new content
- ``layout``: where a file's pieces are, their tolerance, and the index of all layouts
- ``walks``: the pending walks that bring goals up to date
"""
