"""
``callfs import``. This process reads the source, and the node writes the copies.

- ``command``: the options, and the choice of the source
- ``source``: the interface of ``directory``, ``bucket`` and ``server``
- ``overlap``: the sources that belong to the node itself
- ``batches``: walks a source and divides it into batches
- ``plan``: decides what to do with an entry
- ``importer``: runs the batches concurrently and reports the result
- ``run``: the state that the batches share
- ``batch_job``: imports one batch
- ``node``: sends operations and content to the node
"""
