"""
``callfs sync``, which makes a directory match another, once or continuously.

With ``--watch``, the change feed only says where to look. Each batch compares those paths in the source as it is
now, through the same :class:`~callfs.cli.files.sync.Synchronizer` as a single run. Repeating any step is therefore
harmless, and the saved state may lag behind the work.

A large file delays the batches after it. Deletions wait while any entry fails, because that entry may be the new
place of a deleted one. A local target is synced to its disk before a position is saved. An idle sync reports its
lag every 10 seconds. It looks for lost files in the target every five minutes, or less often in a large tree.

===============  ======================================================================================
``command.py``   The command and its options
``task.py``      The two trees of a sync, and one run of the synchronizer on them
``feed.py``      The source's change feed, and the check that the source is still the same store
``drift.py``     The changes that others make to a target on a server
``start.py``     The checks before a run, and the start of ``--watch``
``changes.py``   Turns changes into paths to compare, and repeats moves in the target
``follower.py``  The loop of ``--watch``: batches, deletions, retries and the lag
``state.py``     Saves the progress on the target server, or in a file for a local target
===============  ======================================================================================
"""
