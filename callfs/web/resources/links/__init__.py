"""
Routes for share links: ``/v1/links`` manages them, and ``/download`` serves them.

- ``resource``: creates, lists and revokes links
- ``download``: downloads through a link
- ``upload``: uploads through a link
- ``guard``: rate limits, and the masking of errors
"""
