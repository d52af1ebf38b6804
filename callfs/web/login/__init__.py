"""
Signing in to the web UI. Each method yields a session, which is a key that lasts 12 hours or 30 days.

- ``password_routes``: ``/v1/login``, and the routes that set passwords
- ``second_factor_routes``: sets up, turns off and resets the second factor
- ``invitation_routes``: issues and accepts invitations
- ``session_routes``: lists and ends sessions, and revokes all keys or links
- ``new_sessions``: the terms of a new session, and the response that carries it
- ``access``: decides who may manage a user's credentials
- ``front_end``: refuses passwords on unencrypted connections
- ``oidc_routes``: ``/v1/oidc``, and the routes that attach identities
- ``provider``: the client of the OpenID Connect provider
- ``id_tokens``: verifies the provider's ID tokens
- ``claims``: decides who is admitted, and with which groups
- ``identities``: maps an ID token to a user

Only the main process serves these routes, so the limits of :mod:`callfs.auth.attempts` hold for the whole node.
"""
