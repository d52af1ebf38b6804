"""``callfs cluster``: membership, status and recovery of the metadata cluster."""
