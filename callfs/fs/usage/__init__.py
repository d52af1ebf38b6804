"""
Usage totals of directories and users, which are derived from the change feed, and the quotas that limit them.

=================  ===========================================================================
``records.py``     The stored totals, and the state of the job that maintains them
``overlay.py``     Buffers changes to those records
``ledger.py``      Applies feed entries and recounted pages to the totals
``pages.py``       Reads a page of a directory for a recount, and keeps it in step with the feed
``job.py``         The leased job that stores the ledger's results
``reader.py``      Reads totals that include the entries that the job has yet to apply
``admission.py``   Gives commands the totals that their quotas need, and refuses writes early
``reports.py``     The usage and remaining space that a principal may see
=================  ===========================================================================
"""
