"""
Routes for share links: ``/v1/links`` manages them, and ``/download`` serves them.

- ``resource``: creates, lists and revokes links
- ``download``: downloads through a link
- ``browse``: listings and downloads below a link's directory
- ``gate``: the token, the password and the error pages of those routes
- ``transfers``: their files and archives, and the counting of uses
- ``upload``: uploads through a link
- ``guard``: rate limits, and the masking of errors
"""
