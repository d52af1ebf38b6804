"""
The decisions of a two-way sync, as pure functions of the three trees.

================  ================================================================
``values.py``     Entries, trees and operations
``planner.py``    The operation for each path that differs
``moves.py``      Recognizes renamed files and directories
``renames.py``    Moves a local directory whole if the server has renamed it
``spellings.py``  Finds the names that differ only in case or Unicode form
``copies.py``     Protects content of which each side has removed a copy
``litter.py``     Names the files of file managers, which go with their directory
``preview.py``    The plan that ``--dry-run`` prints
``holds.py``      Finds the local entries that may be copies of private files
================  ================================================================
"""
