"""
Usage totals of directories and users, which are derived from the change feed.

:mod:`callfs.fs.quotas` checks writes against them, and :mod:`callfs.fs.usage_reports` shows them to users.

Each user's totals are split into live files, ordinary history and firm history. While the job transfers a tree
between them, admission deducts the untransferred amount from every user, so that a deletion never causes a refusal.
A write without a quota reads no usage.

During a recount, each directory has a *mark*, the last name counted. Changes beyond the mark are ignored. A page is
corrected with the feed entries that were appended while it was read.

===================  ===========================================================================
``records.py``       The stored totals, and the state of the job that maintains them
``overlay.py``       Buffers changes to those records
``ledger.py``        Applies feed entries and recounted pages to the totals
``pages.py``         Reads a page of a directory for a recount, and keeps it in step with the feed
``steps.py``         Stores the ledger's results, for :mod:`callfs.jobs.usage`
``reader.py``        Reads totals that include the entries that the job has yet to apply
``bounds.py``        Keeps upper bounds of those totals, which are cheaper to bring up to date
``hints.py``         Remembers which directories have quotas
``open_uploads.py``  Keeps a copy of the index of unfinished uploads
``multipart.py``     Counts each unfinished multipart upload as one file of its user
``overwrites.py``    Credits shared uploads with the files that they will replace
===================  ===========================================================================
"""
