"""``callfs fsck``: the consistency check, adoption of a new disk, and rebuilding of lost metadata."""
