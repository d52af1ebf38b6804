"""
Decisions that change where a file's content is stored: goals, relocation and damage.

- ``relocate``: switches a file to new copies
- ``goals``: resolves each file's goal
- ``marks``: records damaged and abandoned blobs
- ``index``: maintains the layout index
"""
