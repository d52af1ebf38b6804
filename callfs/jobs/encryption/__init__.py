"""
The work behind ``callfs encryption``, which the command requests in batches.

The metadata lists blobs in the order of their IDs, which start with the key number. Neither job saves any state.

- ``rewrite``: stores existing content again, under the key for new content
- ``survey``: counts the content under each key
"""
