"""
Tokens, the credentials that an application signs for a browser.

- ``front_end``: the only front end that accepts tokens, in a header or in the URL. Its short path for downloads
  is :mod:`callfs.web.rest.files.short_token_reads`.
- ``allow_list``: the routes, parameters and write options that a token can use
- ``routes``: ``POST /v1/tokens``, for back ends that have no JWT library
"""
