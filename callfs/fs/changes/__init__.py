"""
The change feed, as its readers see it. The metadata store appends the entries.

=================  ===========================================================================
``feed.py``        Reads pages of changes, and waits for the next change
``entries.py``     Cursors, and reading of the stored entries without gaps
``view.py``        Turns an entry into the change that one reader of one path may see
``tail.py``        Polls the store once for all waiting readers of a process
``trimming.py``    Deletes old entries
=================  ===========================================================================
"""
