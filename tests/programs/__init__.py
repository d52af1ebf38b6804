"""
Real editors and copy tools on real mounts, and the traces of their requests, which the workday model replays.

- ``catalog``: the programs and their commands
- ``workstation``: runs one program against a daemon
- ``trace``: the format of the files in ``traces``
- ``recording_server`` and ``__main__``: record those files again, with ``make traces``
"""
