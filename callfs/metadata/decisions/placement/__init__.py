"""
Decisions that change where a file's content is stored: goals, relocation and damage.

- ``relocate``: switches a file to new copies, and queues replications
- ``goals``: resolves each file's goal
- ``marks``: records damaged and abandoned blobs, and queues format 2's shard repairs
- ``index``: maintains the layout index
"""
