"""
Snapshot transfer to nodes that are too far behind to catch up from the log.

===============  ======================================
``sender.py``    Sends snapshots to peers that need one
``receiver.py``  Receives and installs snapshots
===============  ======================================
"""
