"""
Records what a release stores and publishes, in a new directory ``tests/data/format-N``::

    python -m tests.releases COMMIT

The command needs Git, PostgreSQL, Redis and restic. It extracts the commit, adds this package, and runs it there.
Real daemons serve the same requests on each metadata store, and are then killed. The release's source is not
edited, but ``launcher.py`` raises its limits on lifetimes to a century, so that the data does not expire. It also
lets a node with a disk create the uploads of a diskless one.

If a release stores something new, first add a step to ``scenario.py``, or to ``interruptions.py`` if it exists only
during some work. The command fails if the sample lacks a kind of data that ``census.py`` lists. Never regenerate an
existing directory.

``release.json`` has the version and the commit, and ``names.json`` the published names. ``plain/`` and
``encrypted/`` each have the dumps ``postgres.sql.xz`` and ``redis.json.xz``, and one ``<store>.tar.xz`` per store:

``node-N/``
    The data directory with its blob labels, and the SQLite database or ``raft.data_dir``. The Raft logs are
    compacted. ``node-2`` has yet to apply most of its log, and ``node-3`` has installed a snapshot. The
    temporary directory is removed from the path in the record of the last backup.
``bucket.json``
    The objects in the nodes' bucket.
``backups/node-N/``, ``backups/cluster/``
    Two backups each. The second is incremental, and has the secrets and the bucket's content. All lack ``/late``.
``recovery.json``
    From format 5 on, a single node's second backup has its settings. This file opens those of a plain store.
``laptop/``
    From format 6 on, the local side of a two-way sync, with its state and trash.
``export.jsonl``
    The output of ``callfs metadata export``.
``encryption.keys``
    The two keys of an encrypted store.
``clients.json``
    The secrets of the configuration, the credentials and IDs that clients hold, the SHA-256 of each file as it was
    sent, and the release's responses to read-only REST and S3 requests.

From format 7 on, a sample also has these:

``schemas.json``
    The fields of all stored types; see ``schemas.py``.
``interrupted/``
    Nodes and two-way syncs that were killed in the middle of their work; see ``interruptions.py``.
``backup-lines.tar.xz``
    The local and off-site backups of two copies of one store; see ``backup_lines.py``.

``test_sample.py`` and the files ``test_released_*.py`` find new directories themselves.
"""
