"""
Notices a *rewind*: PostgreSQL or Redis has lost acknowledged commits, as after a failover or a restore.

The evidence is kept outside the database. A *witness* in each data directory and in the bucket records how far the
store has come. :mod:`callfs.metadata.receipts` covers the seconds since then. A rewind starts a new
:mod:`~callfs.metadata.timeline`, which supersedes all older witnesses, so that it is reported once.

- ``witness``: the content of a witness, and its comparison with the store
- ``watch``: the services that check the evidence and advance the witnesses, and the guard that waits for them
- ``alarm``: the reaction to a rewind, and its end
"""
