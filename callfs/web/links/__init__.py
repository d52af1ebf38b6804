"""
Routes for share links: ``/v1/links`` manages them, and ``/download`` serves them.

- ``resource``: creates, lists and revokes links
- ``download``: downloads through a link
- ``browse``: listings and downloads below a link's directory
- ``pages``: the pages of those routes, and when they show previews
- ``gate``: the token, the password and the error pages of those routes
- ``transfers``: their files and archives, and the counting of uses
- ``upload``: uploads through a link
- ``chunks``: such uploads in several requests
- ``public``: ``/public``, the directories that are granted to ``anyone``
- ``guard``: rate limits, and the masking of errors
"""
