"""
``callfs import``. This process reads the source, and the node writes the copies.

The walk is depth-first, and each batch includes its ancestors. Batches therefore run concurrently, and memory use
does not depend on the number of files. For each batch, the command looks up the destinations, decides, and sends
conditional operations to ``/v1/internal/import``. Small files share a request and a commit. A large file is
streamed, and its SHA-256 follows it only if the source has not changed meanwhile.

An import keeps no journal. The attribute ``:imported`` holds a hash of the source's location and the content, which
tells a later run that it may replace the file. ``--move`` sets it to a constant that never matches.

- ``command``: the options, and the choice of the source
- ``source``: the interface of ``directory``, ``bucket`` and ``server``
- ``bucket_report``: finds what a bucket has that is not imported
- ``bucket_tags``: reads the tags of objects
- ``overlap``: the sources that belong to the node itself
- ``batches``: walks a source and divides it into batches
- ``plan``: decides what to do with an entry
- ``attributes``: decides how the tags, metadata and headers of a copy follow the source
- ``importer``: runs the batches concurrently and reports the result
- ``run``: the state that the batches share
- ``batch_job``: imports one batch
- ``node``: sends operations and content to the node
"""
