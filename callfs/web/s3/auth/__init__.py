"""
Authentication of S3 requests, which happens once, before dispatch.

====================  ==========================================================================
``authenticator.py``  Selects the mechanism, finds the signer and verifies the signature
``claims.py``         The unverified signature, its signing key, and the time limits
``signature_v4.py``   Signature Version 4 in headers, URLs and forms
``signature_v2.py``   Signature Version 2 in headers, URLs and forms
``payloads.py``       The request body in the form that ``x-amz-content-sha256`` declares
``chunked.py``        The decoder of ``aws-chunked`` bodies
====================  ==========================================================================
"""
