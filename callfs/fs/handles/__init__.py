"""
File handles, for protocols that open a file, read and write at offsets, and close it.

Content is immutable, so the changes to an open file are private to its session until they are *published* as one
ordinary write.

- ``table``: a session's open files, and the operations on paths that take them into account
- ``file``: one open file, which all handles for its path share
- ``modes``: the modes of new entries, which ignore the client's umask
- ``chmod``: the changes of mode that are ignored or refused
- ``read_access``: ends reading when the permission has ended, or the content to edit is outdated
- ``presence``: keeps the requests of a client that has left from undoing later writes
- ``reservations``: holds the name of a file that is opened exclusively
- ``resuming``: what a key sees of its interrupted uploads, and which writes may continue them
- ``upload``: the progress of one file's changes, and the mark that lets them be resumed
- ``unfinished``: puts changes that cannot be published into the trash
- ``context``: the dependencies of a session's open files
- ``staged``: the content of an open file: changed blocks on top of a stored version
- ``write``: the write that publishes an open file, and the stream that feeds it
"""
