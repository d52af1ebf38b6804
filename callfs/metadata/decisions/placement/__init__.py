"""
Decisions that change where a file's content is stored: policies, goals, relocation and damage.

- ``relocate``: switches a file to new copies, and queues replications
- ``repair``: queues a shard repair, as format 2 did
- ``goals``: sets policies, and resolves each file's goal
- ``marks``: records damaged and abandoned blobs
- ``index``: maintains the layout index
- ``same_content``: checks that new copies or shards match the file's content
"""
