"""
HTTP semantics (RFC 9110) and related formats, implemented as pure functions.

Werkzeug would replace only the parsing of ranges, conditions and CORS, and change the responses to malformed input.

=========================  ==========================================================
``conditional.py``         Conditional requests
``ranges.py``              ``Range`` and ``multipart/byteranges``
``digests.py``             ``Content-Digest``, ``Repr-Digest`` and ``Content-MD5``
``dates.py``               RFC 3339 and HTTP dates
``representation.py``      The headers and listing entry of a file or directory
``disposition.py``         The name under which a download is saved
``cache_control.py``       The caching of responses that are derived from a file
``user_headers.py``        The headers for tags and user metadata
``tus.py``                 The headers of the tus resumable upload protocol
``zip_stream.py``          A streaming ZIP archive writer
=========================  ==========================================================
"""
