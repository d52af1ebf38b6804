"""
The model test of durability. It runs the real engine of several nodes through seeded histories of faults.

- ``scheduler``: decides the order of all I/O, and moves the fake clock
- ``disks``: the nodes' disks and the bucket, in memory
- ``cluster``: nodes and their processes, which can crash or freeze
- ``caches``: the nodes' read caches, on real files
- ``oracle``: the true tolerance of a file, computed from the disks without the product's code
- ``properties``: the assertions
- ``clients``, ``faults``, ``bad_year``, ``guards``, ``encryption`` and ``read_cache``: the steps of a history
- ``history``: chooses the steps

``workday`` is the model test of sharing, history and quotas. ``copies`` is that of the backups of several
copies of a store. ``seeds`` selects the seeds of all.
"""
