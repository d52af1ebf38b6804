"""
The change feed, as its readers see it. The metadata store appends the entries.

:mod:`callfs.fs.feed_entries` reads them without gaps, and :mod:`callfs.jobs.feed_trimming` deletes the oldest.

=================  ===========================================================================
``feed.py``        Reads pages of changes, and waits for the next change
``view.py``        Turns an entry into the change that one reader of one path may see
``filters.py``     Selects changes by kind and name
``position.py``    Tells whether a store descends from an earlier state
``grant_log.py``   Tells which subjects had a grant at an earlier position
``tail.py``        Polls the store once for all waiting readers of a process
=================  ===========================================================================
"""
