"""
Writing of files. Every front end, copy and import stores content through this package.

- ``spec``: the options of a write, and the source of its content
- ``pipeline``: the steps of a write, from admission to publication
- ``encryption``: refuses plaintext if the write or its bucket demands encryption
- ``free_name``: a write that numbers its name if the name is in use
"""
