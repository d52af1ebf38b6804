"""
The checks behind ``callfs doctor``, ``callfs redundancy status`` and ``GET /v1/status``.

The overall verdict is the worst of the findings. A check that fails or times out yields ``unknown``, so missing
knowledge is never reported as safe. ``callfs doctor`` runs the checks in its own process, which works while the
daemon is down. For ``GET /v1/status``, the main process assesses redundancy and asks each peer to check itself.

- ``findings``: the result of a check, and the verdict that follows from all results
- ``alarms``: the problems that background jobs report
- ``last_backup``: the record that a verified backup leaves on its node
- ``machine``: checks of a node's directories, certificates and limits
- ``store``: checks that read the metadata store
- ``redundancy``: the findings of a redundancy assessment
- ``inspector``: runs all checks for the whole cluster, and lists its nodes
"""
