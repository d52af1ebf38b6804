"""
Upgrades the keys of a Redis store.

- ``upgrade``, ``upgrade.lua``: recognize an older store, and bring it to format 8
- ``paths_to_tree``: converts the records of format 1
"""
