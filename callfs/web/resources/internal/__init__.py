"""Routes under ``/v1/internal``, which peers and node commands call with the internal secret."""
