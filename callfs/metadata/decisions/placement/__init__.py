"""
Decisions that change where a file's content is stored: relocation, replicas and shard repair.

- ``relocate``: switches a file to new copies, and queues replications
- ``repair``: queues a shard repair
- ``same_content``: checks that new copies or shards match the file's content
"""
