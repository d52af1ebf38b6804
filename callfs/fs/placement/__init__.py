"""
Where content is stored: placement rules, the choice for new content, and relocation.

- ``rules``: which copy serves a read, and how a file's copies are arranged
- ``new_content``: chooses between inline content, a blob and shards
- ``drain_state``: keeps new content off draining nodes
- ``relocate``: moves the content of a file or tree to another backend or node
- ``copy_blob``: copies a blob to another location and verifies it
"""
