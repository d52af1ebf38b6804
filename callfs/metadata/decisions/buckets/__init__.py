"""The decisions for the commands in :mod:`callfs.metadata.buckets`, in modules with the same names."""
