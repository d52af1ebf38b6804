"""
Access to the API: authentication, browser sessions, CORS and rate limits.

- ``auth``: maps API keys and other credentials to principals
- ``signing_secrets``: the secrets for S3 signatures
- ``browser_session``: the session cookie
- ``cors``: cross-origin access
- ``rate_limit``: per-client rate limits
"""
