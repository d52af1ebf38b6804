"""
Writing of files. Every front end, copy and import stores content through this package.

- ``spec``: the options of a write, and the source of its content
- ``pipeline``: places, stores and verifies the content
- ``publisher``: admits a write, and makes the file reference its content
- ``vacated``: the mode that a new file will inherit in an editor's save
- ``encryption``: refuses plaintext if the write or its bucket demands encryption
- ``token_writes``: applies the limits of a token to the options
- ``free_name``: a publisher that numbers its name if the name is in use
"""
