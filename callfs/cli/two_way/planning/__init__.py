"""
The decisions of a two-way sync, as pure functions of the three trees.

==============  ================================================================
``values.py``   Entries, trees and operations
``planner.py``  The operation for each path that differs
``moves.py``    Recognizes renamed files and directories
``preview.py``  The plan that ``--dry-run`` prints
``holds.py``    Finds the local entries that may be copies of private files
==============  ================================================================
"""
