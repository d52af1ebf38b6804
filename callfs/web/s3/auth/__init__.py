"""
Authentication of S3 requests, which happens once, before dispatch.

====================  ==========================================================================
``authenticator.py``  Selects the mechanism, finds the signer and verifies the signature
``claims.py``         The parsed but unverified signature, and the time limits of all mechanisms
``signature_v4.py``   Signature Version 4 in headers, URLs and forms
``scope.py``          The cached signing keys of Signature Version 4
``signature_v2.py``   Signature Version 2 in headers, URLs and forms
``payloads.py``       The request body in the form that ``x-amz-content-sha256`` declares
``chunked.py``        The decoder of ``aws-chunked`` bodies
====================  ==========================================================================
"""
