"""
The Raft log on disk.

====================  ===============================================================================
``file.py``           The SQLite file: verified and loaded at startup, and written afterward
``writer.py``         The thread that writes the file
``lost_majority.py``  Recovery from quorum loss using one surviving node (``callfs cluster recover``)
====================  ===============================================================================
"""
