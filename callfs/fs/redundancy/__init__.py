"""
Redundancy: assessing it, detecting damage, and restoring it.

- ``marks``: records which copies and shards are damaged
"""
