"""
``callfs setup --restore``: puts a backup in place on a new machine. The ordinary plan then starts the server.

- ``source``: finds the backup, opens its settings, and verifies it
- ``configuration``: computes and writes the configuration and its files
- ``target``: decides whether the present store may be replaced, and records an unfinished restore
- ``store_probe``: looks for the store in PostgreSQL or Redis
- ``handover``: gives the old server's backups to the service's user
- ``trial``: remembers the backups that a trial leaves off, and resumes them at its promotion
- ``plan``: lists the steps, and runs them
"""
