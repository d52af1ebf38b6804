"""
The backend that stores blobs on the local disk.

======================  ================================================================
``backend.py``          The blob backend, which is the entry point of this package
``scratch.py``          Scratch files for the changes to open files
``upload.py``           Staged blobs: buffering of writes on the reactor thread
``staged_file.py``      The blocking file operations of a staged blob
``kernel_copy.py``      Appends a blob to a staged file in the kernel
``slots.py``            Writes the parts of an upload at their final offsets
``joining.py``          Joins the parts of an upload without hashing them
``commits.py``          Group commit of staged files
``reservations.py``     Counts the space that the node's processes have reserved
``syncfs.py``           Flushes many files with one ``syncfs`` call
``partial_uploads.py``  Storage for resumable uploads
``partial_file.py``     The data file and log of one resumable upload
``extents.py``          Finds the space that a blob shares with other files
``reader.py``           Reads open blobs
``layout.py``           The layout of the data directory, and blob listings
``labels.py``           Extended attributes that record which file a blob belongs to
``sidecar_files.py``    The files that hold the checksums of blobs
``backup_hold.py``      Retains deleted blobs while a backup runs
``fsync.py``            Directory fsync, shared by concurrent writers
``disk.py``             Free space accounting and translation of disk errors
``disk_watch.py``       Monitors whether the disk accepts uploads
``system_calls.py``     Linux-specific system calls
``root.py``             Locks the data directory and stores its identity
``identity.py``         Checks that the data directory and the metadata store match
======================  ================================================================
"""
