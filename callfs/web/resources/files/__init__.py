"""Routes for the tree: ``/v1/files``, ``/v1/directories`` and ``/v1/shards``."""
