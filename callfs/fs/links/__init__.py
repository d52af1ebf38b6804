"""
Share links, which grant access without an API key.

A download opens the file first, so an unreadable file costs no use. It then claims the part of a use that its
ranges cover, so concurrent requests cannot exceed the remaining uses. A link with unlimited uses takes no claim.

A token is signed for an inode ID, so a link that passes to a replacement file records the original ID.

- ``tokens.py``: creates and verifies tokens
- ``links.py``: issues, looks up and opens links
- ``creator.py``: the permissions that a link takes from its creator
- ``browsing.py``: lookups and listings below a link's directory
- ``shared.py``: links with a use limit, a password or a directory as target; listing and revocation
- ``allowance.py``: the limit on the number of a user's links
- ``use.py``: tracks a transfer, which counts as a use only if it completes
- ``single_write.py``: stores the file of an upload in chunks once
- ``passwords.py``: password hashing
"""
