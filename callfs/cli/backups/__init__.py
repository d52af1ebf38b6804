"""The options and output of ``callfs backup`` and ``callfs restore``. :mod:`callfs.offline` does the work."""
