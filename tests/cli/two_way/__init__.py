"""``callfs sync --two-way`` with a real node and real directories."""
