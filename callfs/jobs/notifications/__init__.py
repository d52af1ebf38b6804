"""
Tells the owner when the status needs action, and an outside monitor while it does not.

Nothing here uses the metadata store, whose failure must be reported too. A *receipt* says what one receiver was
last told. Each node keeps the receipts in a file, and the nodes exchange them directly.

- ``receipts``: the receipts and their file
- ``rules``: decides whether a message is due, without I/O
- ``messages``: the text of the messages
- ``delivery``: sends a message or a heartbeat through a child process
- ``sender``: that process, which alone imports Apprise
- ``notifier``: applies the rules in a daemon, and selects the node that sends
- ``monitor``: the schedule and the alarm of the heartbeat URL
- ``without_daemon``: reports a problem while no daemon can
"""
