"""
The read cache: blocks of the bucket's objects in a local directory.

The cache wraps the bucket's backend below the encryption. Only downloads use that wrapper; see
:attr:`callfs.storage.context.StorageContext.through_cache`. Blobs are immutable, so nothing is invalidated.

Every process reads and writes the cache's files itself, but only the main process creates and deletes them
(:mod:`callfs.jobs.read_cache`). It therefore knows their total size, and a late write cannot bring back a deleted
file.

=================  ==============================================================================
``interfaces.py``  What the layers above know of the cache
``backend.py``     The wrapper, which is the entry point of this package
``reader.py``      Reads a blob from the cache, and chooses the ranges to request for the rest
``fetches.py``     The requests to the bucket, which the readers of a process share
``store.py``       One process's access to the files: lookups and queued writes
``files.py``       The layout of the directory, and the format of its files
``directory.py``   Creates and deletes the files within the size limit
``index.py``       The eviction policy
``sources.py``     The paths from which the files came, by which an erasure finds them
``threads.py``     Threads whose callers stop waiting for a slow disk
=================  ==============================================================================
"""
